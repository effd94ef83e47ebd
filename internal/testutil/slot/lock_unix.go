//go:build unix

package slot

import (
	"errors"
	"os"
	"syscall"
)

// lock opens and locks a file; closing it releases the lock. Unless wait is set, lock returns nil
// for a file that is locked already.
func lock(name string, wait bool) (*os.File, error) {
	file, err := os.OpenFile(name, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	how := syscall.LOCK_EX
	if !wait {
		how |= syscall.LOCK_NB
	}
	if err = syscall.Flock(int(file.Fd()), how); err == nil {
		return file, nil
	}

	file.Close()
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return nil, nil
	}
	return nil, err
}
