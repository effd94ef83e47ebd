package socket

import (
	"io"
	"net"
	"testing"
)

func TestOnlyAnOrderlyCloseIsAHangUp(t *testing.T) {
	reset := func(client *net.TCPConn) { client.SetLinger(0); client.Close() }
	for name, c := range map[string]struct {
		end  func(client *net.TCPConn, server net.Conn)
		want bool
	}{
		"a close":       {func(client *net.TCPConn, _ net.Conn) { client.Close() }, true},
		"a local close": {func(_ *net.TCPConn, server net.Conn) { server.Close() }, false},
		"a reset":       {func(client *net.TCPConn, _ net.Conn) { reset(client) }, false},
		"a reset that a write consumes": {func(client *net.TCPConn, server net.Conn) {
			reset(client)
			for err := error(nil); err == nil; {
				_, err = server.Write([]byte{0})
			}
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			l = LimitListener(l, 1)
			defer l.Close()
			for range 2 { // the second connection needs the slot of the first
				client, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
				if err != nil {
					t.Fatal(err)
				}
				server, err := l.Accept()
				if err != nil {
					t.Fatal(err)
				}
				c.end(client, server)
				io.Copy(io.Discard, server)
				server.Close()
				client.Close()
				if got := HungUp(server); got != c.want {
					t.Errorf("got %t, want %t", got, c.want)
				}
			}
		})
	}
}
