//go:build !linux

package program

import "syscall"

// WithParent returns nil, because this platform has no parent-death signal.
func WithParent() *syscall.SysProcAttr { return nil }
