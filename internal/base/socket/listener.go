package socket

import "net"

// Listener applies [Direct] to each connection.
type Listener struct{ *net.TCPListener }

func (l Listener) Accept() (net.Conn, error) {
	c, err := l.TCPListener.Accept()
	if err != nil {
		return nil, err
	}
	return Direct(c), nil
}
