//go:build !linux

package socket

import "syscall"

// CanHalfOpen reports whether [HalfOpen] has an effect on this system.
const CanHalfOpen = false

// HalfOpen does nothing on this system.
func HalfOpen(syscall.RawConn) error { return nil }
