package socket

import (
	"net"
	"time"
	"unsafe"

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
		// unix.GetsockoptTCPInfo would allocate, and a member asks about each of its hosts.
		var info unix.TCPInfo
		size := uint32(unix.SizeofTCPInfo)
		_, _, errno := unix.RawSyscall6(unix.SYS_GETSOCKOPT, fd, unix.IPPROTO_TCP, unix.TCP_INFO, uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)), 0)
		if errno == 0 {
			silence, ok = time.Duration(min(info.Last_ack_recv, info.Last_data_recv))*time.Millisecond, true
		}
	})
	return silence, ok
}
