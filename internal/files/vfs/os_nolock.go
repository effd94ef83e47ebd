//go:build !windows && (!unix || aix || solaris)

package vfs

import (
	"errors"
	"os"
)

// lockFile always fails, because this system has no file lock, and two members would corrupt a
// shared data directory.
func lockFile(*os.File) error { return errors.ErrUnsupported }
