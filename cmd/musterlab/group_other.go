//go:build !unix

package main

import "syscall"

// ownGroup returns nil, because this system has no process groups.
func ownGroup() *syscall.SysProcAttr { return nil }
