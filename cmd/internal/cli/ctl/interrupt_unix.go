//go:build unix

package ctl

import "syscall"

// interruptGroup sends SIGINT to this process's group, so that a calling script stops too. A
// terminal does this on Ctrl-C, but not in raw mode.
func interruptGroup() { _ = syscall.Kill(0, syscall.SIGINT) }
