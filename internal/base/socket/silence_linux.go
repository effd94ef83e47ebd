package socket

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// Silence returns the time since the peer of c last sent data or an acknowledgement. It reports
// false if c is closed or is no TCP connection.
func Silence(c net.Conn) (silence time.Duration, ok bool) {
	tcp := tcpOf(c)
	if tcp == nil {
		return 0, false
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return 0, false
	}
	_ = raw.Control(func(fd uintptr) { // fails if c is closed
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			silence, ok = time.Duration(min(info.Last_ack_recv, info.Last_data_recv))*time.Millisecond, true
		}
	})
	return silence, ok
}
