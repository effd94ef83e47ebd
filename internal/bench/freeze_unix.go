//go:build unix

package bench

import (
	"os"
	"syscall"
	"time"
)

// freeze stops a process for d.
func freeze(p *os.Process, d time.Duration) error {
	if err := p.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	time.Sleep(d)
	return p.Signal(syscall.SIGCONT)
}
