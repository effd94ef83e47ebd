package pki

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/poll"
)

// A listing is a CA with an empty revocation list, and certificates for a server, anne and bob.
type listing struct {
	caDir
	t *testing.T
}

func newListing(t *testing.T) listing {
	l := listing{newCADir(t, "ours"), t}
	for _, name := range []string{"server", "anne", "bob"} {
		l.issue(t, name, time.Hour, "127.0.0.1")
	}
	must.Do(t, l.Revoke(l.path("crl")))
	return l
}

// follow returns an identity that applies the list to its connections.
func (l listing) follow(name string) *Identity {
	id := l.open(l.t, name, func(c *Config) { c.CRL = l.path("crl") })
	var wg sync.WaitGroup
	wg.Go(func() { id.CloseRevoked(l.t.Context()) })
	l.t.Cleanup(wg.Wait)
	return id
}

func (l listing) revoke(name string) { must.Do(l.t, l.Revoke(l.path("crl"), l.path(name+".crt"))) }

// connect returns a connection on which the server echoes.
func (l listing) connect(server *tls.Config, client *Identity) *tls.Conn {
	lis := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	defer lis.Close()
	c := tls.Client(must.Get(net.Dial("tcp", lis.Addr().String())), client.Client("127.0.0.1"))
	l.t.Cleanup(func() { c.Close() })
	must.Do(l.t, c.SetDeadline(time.Now().Add(time.Minute)))
	s := tls.Server(must.Get(lis.Accept()), server)
	go func() {
		defer s.Close()
		io.Copy(s, s)
	}()
	return c
}

func echo(c net.Conn) error {
	if _, err := c.Write([]byte{1}); err != nil {
		return err
	}
	_, err := c.Read(make([]byte, 1))
	return err
}

func wantClosed(t *testing.T, c net.Conn) {
	t.Helper()
	if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the connection of a revoked certificate is open: %v", err)
	}
}

func TestARevokedClientLosesItsConnectionAndOthersKeepTheirs(t *testing.T) {
	l := newListing(t)
	server := l.follow("server").Server()
	anne, bob := l.connect(server, l.open(t, "anne", nil)), l.connect(server, l.open(t, "bob", nil))
	must.Do(t, errors.Join(echo(anne), echo(bob)))
	runtime.GC() // an open connection must stay tracked
	l.revoke("anne")
	wantClosed(t, anne)
	must.Do(t, echo(bob))
}

func TestAConnectionToARevokedServerIsClosed(t *testing.T) {
	l := newListing(t)
	anne := l.follow("anne")
	c := l.connect(l.open(t, "server", nil).Server(), anne)
	must.Do(t, echo(c))
	must.Do(t, anne.TrackOutgoing(c))
	runtime.GC()
	l.revoke("server")
	wantClosed(t, c)
}

func TestAHandshakeThatARevocationOvertakesFails(t *testing.T) {
	l := newListing(t)
	id := l.open(t, "server", func(c *Config) { c.CRL = l.path("crl") })
	server := &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		config := id.Handshake(hello.Conn)
		l.revoke("anne")
		id.current()
		return config, nil
	}}
	if echo(l.connect(server, l.open(t, "anne", nil))) == nil {
		t.Error("the revoked certificate was accepted")
	}
}

func TestClosedConnectionsAreForgotten(t *testing.T) {
	l := newListing(t)
	id := l.follow("server")
	c := l.connect(id.Server(), l.open(t, "anne", nil))
	must.Do(t, echo(c))
	c.Close()
	must.Do(t, poll.Every(time.Minute, 10*time.Millisecond, func() error {
		runtime.GC()
		id.mu.Lock()
		defer id.mu.Unlock()
		if n := len(id.mu.open); n > 0 {
			return fmt.Errorf("%d connections are tracked", n)
		}
		return nil
	}))
}
