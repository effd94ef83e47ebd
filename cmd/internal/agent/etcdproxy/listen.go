package etcdproxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/musterhq/muster/cmd/internal/agent/unixuser"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/socket"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
)

const (
	maxConnections = 1 << 14
	// handshakeTimeout is how long a new connection may take to send enough bytes to identify its
	// protocol.
	handshakeTimeout = 10 * time.Second
)

// Port specifies whether a listener accepts plain text, TLS, or both.
type Port struct {
	Plain bool
	TLS   *tls.Config
	// AllowInsecure serves remote clients without a certificate while authentication is disabled.
	AllowInsecure bool
	// LocalRefusal, if set, is the error for TCP clients on this host that have no certificate, while
	// authentication is disabled.
	LocalRefusal error
}

// Serve serves gRPC and HTTP on a listener. It returns immediately; Close closes the listener.
func (p *Proxy) Serve(l net.Listener, port Port) {
	requests := p.newHandoff(l.Addr())
	// Both servers stop only when their listeners close.
	p.wg.Go(func() { _ = p.web.server.Serve(access.MeterHeaders(p.ctx, requests, p.cfg.Budget)) })
	p.accept(l, port, requests)
}

// accept starts to serve the gRPC connections of l, and passes the others to requests.
func (p *Proxy) accept(l net.Listener, port Port, requests *handoff) {
	l = socket.LimitListener(l, maxConnections)
	context.AfterFunc(p.ctx, func() { l.Close() })
	calls := p.newHandoff(l.Addr())
	p.wg.Go(func() { _ = p.grpc.Serve(calls) })
	p.wg.Go(func() {
		for p.ctx.Err() == nil {
			conn, err := l.Accept()
			switch {
			case err == nil:
				p.wg.Go(func() { p.routeConn(conn, port, calls, requests) })
			case errors.Is(err, net.ErrClosed) || p.ctx.Err() != nil:
				return
			default:
				p.cfg.Logger.Warn("the etcd endpoint cannot accept connections", "error", err)
				retry.Sleep(p.ctx, time.Second)
			}
		}
	})
}

// routeConn detects a connection's protocol and passes the connection to the matching server.
func (p *Proxy) routeConn(conn net.Conn, port Port, calls, requests *handoff) {
	const http2, tlsRecord = "PRI", 0x16 // the first bytes of each protocol
	ctx, cancel := context.WithTimeout(p.ctx, handshakeTimeout)
	defer cancel()
	keep := context.AfterFunc(ctx, func() { conn.Close() })
	c, first := peek(conn, len(http2))
	var err error
	switch {
	case first == "":
		return
	case first[0] != tlsRecord && !port.Plain:
		err = errors.New("the client sent plain text to a port that requires TLS: use https")
	case first[0] == tlsRecord && port.TLS == nil:
		// Unlike a closed connection, this answer tells the client that retrying cannot help.
		_, _ = io.WriteString(conn, "HTTP/1.0 400 Bad Request\r\n\r\nClient sent a TLS handshake to an HTTP server.\n")
		err = errors.New("the client sent TLS to a plain-text port: use http")
	case first[0] == tlsRecord:
		t := tls.Server(c, port.TLS)
		if err = t.HandshakeContext(ctx); err == nil {
			c, first = peek(t, len(http2))
		}
		c.addr.tls = t
		if chain := t.ConnectionState().PeerCertificates; len(chain) > 0 {
			c.addr.commonName, c.addr.local = chain[0].Subject.CommonName, false
		}
	}
	if err != nil {
		p.cfg.Logger.Warn("the etcd endpoint refused a connection", "from", conn.RemoteAddr(), "error", pki.Explain(err))
		pki.Drain(conn)
		return
	}
	c.addr.withoutAuth = port.refusalWithoutAuth(conn, c.addr)
	to, client := requests, net.Conn(c)
	if c.addr.withoutAuth != nil {
		client = access.Guard(c, p.cfg.Callers.AuthState)
	}
	if first == http2 {
		to, client = calls, grpcbudget.Wrap(client)
	}
	if to.put(ctx, client) == nil {
		keep()
	}
}

// peek returns a connection's first n bytes without consuming them, or fewer if the connection
// ends.
func peek(conn net.Conn, n int) (*clientConn, string) {
	c := &clientConn{Conn: conn, reader: bufio.NewReaderSize(conn, n), addr: clientAddr{Addr: conn.RemoteAddr()}}
	c.addr.conn, c.addr.called = conn, conn.LocalAddr()
	c.addr.user, _ = conn.RemoteAddr().(*unixuser.User)
	from, _ := netip.ParseAddrPort(conn.RemoteAddr().String())
	c.addr.local = conn.LocalAddr().Network() == "unix" || from.Addr().Unmap().IsLoopback()
	first, _ := c.reader.Peek(n)
	return c, string(first)
}

// clientConn is a connection whose first bytes are buffered by peek.
type clientConn struct {
	net.Conn
	reader *bufio.Reader
	addr   clientAddr
}

func (c *clientConn) Read(b []byte) (int, error) { return c.reader.Read(b) }
func (c *clientConn) RemoteAddr() net.Addr       { return c.addr }

// clientAddr is a client's address together with its TLS connection. RPC handlers use the
// connection to get the name in the client's certificate.
type clientAddr struct {
	net.Addr
	conn       net.Conn
	called     net.Addr // the proxy's end of the connection
	commonName string
	tls        *tls.Conn // nil for plain text
	local      bool      // the client is on this host, and has presented no certificate
	// withoutAuth, if set, is the client's refusal while authentication is disabled; see remote.go.
	withoutAuth error
	user        *unixuser.User // set on the agent's socket; see socket.go
}

// handoff is a listener whose connections are supplied by calls to put.
type handoff struct {
	addr   net.Addr
	conns  chan net.Conn
	closed <-chan struct{}
	close  context.CancelFunc
}

func (p *Proxy) newHandoff(addr net.Addr) *handoff {
	ctx, cancel := context.WithCancel(p.ctx)
	return &handoff{addr, make(chan net.Conn), ctx.Done(), cancel}
}

func (h *handoff) put(ctx context.Context, c net.Conn) error {
	select {
	case h.conns <- c:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-h.closed:
		return net.ErrClosed
	}
}

func (h *handoff) Accept() (net.Conn, error) {
	select {
	case c := <-h.conns:
		return c, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

func (h *handoff) Addr() net.Addr { return h.addr }
func (h *handoff) Close() error   { h.close(); return nil }
