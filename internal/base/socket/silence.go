package socket

import (
	"net"
	"syscall"
	"time"
)

// maxProbes is the highest number of keep-alive probes that Linux accepts.
const maxProbes = 127

// Probe makes the kernel probe the peer of c after it has been silent for idle, and then once a
// second, so that [Silence] stays low for a live peer. The kernel gives up after about two minutes,
// as it does by default. Probe does nothing unless c is a TCP connection.
func Probe(c net.Conn, idle time.Duration) error {
	if tcp := tcpOf(c); tcp != nil {
		return tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: idle, Interval: time.Second, Count: maxProbes})
	}
	return nil
}

type tcpConn interface {
	syscall.Conn
	SetKeepAliveConfig(net.KeepAliveConfig) error
}

// tcpOf returns the TCP connection below c, or nil. It looks through wrappers that have the method
// NetConn, as *tls.Conn does.
func tcpOf(c net.Conn) tcpConn {
	tcp, _ := find[tcpConn](c)
	return tcp
}
