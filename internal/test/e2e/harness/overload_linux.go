package harness

import (
	"crypto/tls"
	"fmt"
	"net"
	"sync"
	"testing"
)

// clientHello returns the first message of a TLS client.
func clientHello(t *testing.T) []byte {
	near, far := net.Pipe()
	defer far.Close()
	go tls.Client(near, &tls.Config{ServerName: "localhost"}).HandshakeContext(t.Context())
	hello := make([]byte, 16<<10)
	return hello[:Must[int](t)(far.Read(hello))]
}

// StartOverloadedMember starts a member at which many hosts begin handshakes until the test ends.
func StartOverloadedMember(t *testing.T) *Member {
	m, secure := NewMember(t, "m1", "--auto-tls"), FreePort(t)
	m.Args = append(m.Args, fmt.Sprintf("--listen-client-urls=http://%s,https://%s", m.Client, secure))
	m.Env = append(m.Env, "GOMAXPROCS=1")
	m.Start(t)

	hello := clientHello(t)
	var hosts sync.WaitGroup
	t.Cleanup(hosts.Wait)
	for n := range 500 {
		from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 2, byte(n/250), byte(1+n%250))}}
		hosts.Go(func() {
			for t.Context().Err() == nil {
				if conn, err := from.DialContext(t.Context(), "tcp", secure); err == nil {
					_, _ = conn.Write(hello)
					_, _ = conn.Read(make([]byte, 1))
					_ = conn.Close()
				}
			}
		})
	}
	return m
}
