//go:build unix

package bench

import "syscall"

// ownGroup puts a child in its own process group, so that it receives no signals from the terminal.
func ownGroup() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
