package access

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// LimitUnsent limits how much data the kernel queues on c before it can send that data. By default
// the kernel queues megabytes, which count against a container's memory and hide a slow client's
// progress.
func LimitUnsent(c net.Conn) {
	const maxUnsent = 256 << 10
	if c, ok := c.(syscall.Conn); ok {
		if raw, err := c.SyscallConn(); err == nil {
			// Errors are ignored: a Unix socket lacks the option, and queues little.
			_ = raw.Control(func(fd uintptr) {
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent)
			})
		}
	}
}
