//go:build unix

package main

import "syscall"

// ownGroup returns attributes that put a child process in its own process group, so that the child
// receives no signals from the terminal.
func ownGroup() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
