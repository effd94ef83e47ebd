package transport

import (
	"cmp"
	"crypto/tls"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// setAckTimeout makes the kernel abort conn if sent data stays unacknowledged for d. A write
// deadline cannot do that: small writes to a partitioned peer succeed for as long as the socket
// buffer has space.
func setAckTimeout(conn net.Conn, d time.Duration) error {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	tcp, ok := conn.(syscall.Conn)
	if !ok || conn.LocalAddr().Network() != "tcp" {
		return nil // a Unix socket or a test connection
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) {
		failed = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(d.Milliseconds()))
	})
	return cmp.Or(err, failed)
}
