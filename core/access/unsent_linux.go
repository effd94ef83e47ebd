package access

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// LimitUnsent limits how much unsent data the kernel queues for c. By default the kernel queues
// megabytes. That memory counts against a container's limit, and it hides how fast a slow client
// really reads.
func LimitUnsent(c net.Conn) {
	const maxUnsent = 256 << 10
	if c, ok := c.(syscall.Conn); ok {
		if raw, err := c.SyscallConn(); err == nil {
			// Errors are ignored. A Unix socket does not support the option, but it queues little
			// data anyway.
			_ = raw.Control(func(fd uintptr) {
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent)
			})
		}
	}
}
