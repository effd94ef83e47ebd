package socket

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// CanHalfOpen reports whether [HalfOpen] has an effect on this system.
const CanHalfOpen = true

// HalfOpen prepares a TCP socket that only tests whether a port is open. Call it from
// net.Dialer.Control, and close the connection at once.
//
// The kernel then delays the last packet of the handshake and sends a reset in its place, so the
// listening application never sees the connection. Applications log connections that send nothing,
// and MariaDB blocks a host that makes too many.
func HalfOpen(c syscall.RawConn) error {
	return c.Control(func(fd uintptr) {
		// Without these options the test still works, as an ordinary connection.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 0)
		_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	})
}
