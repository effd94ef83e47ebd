package program

import (
	"os"
	"syscall"
)

// WriteScript writes an executable file. No process is started meanwhile, because it would briefly
// inherit the open file, and executing that fails with ETXTBSY.
func WriteScript(path, text string) error {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return os.WriteFile(path, []byte(text), 0o700) //nolint:gosec // it is run
}
