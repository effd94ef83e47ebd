package etcdproxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"time"

	"golang.org/x/net/netutil"

	"github.com/musterhq/muster/core/pki"
)

const (
	maxConnections = 1 << 14
	// greetTimeout is how long a new connection may take to show its protocol.
	greetTimeout = 10 * time.Second
)

// Serve answers gRPC and HTTP on a listener, over TLS if secure isn't nil. It returns at once; Close closes the listener.
func (p *Proxy) Serve(l net.Listener, secure *tls.Config) {
	l = netutil.LimitListener(l, maxConnections)
	context.AfterFunc(p.ctx, func() { l.Close() })
	calls, requests := p.newHandoff(l.Addr()), p.newHandoff(l.Addr())
	// Both servers stop only when their listeners close.
	p.wg.Go(func() { _ = p.grpc.Serve(calls) })
	p.wg.Go(func() { _ = p.web.server.Serve(requests) })
	p.wg.Go(func() {
		for p.ctx.Err() == nil {
			conn, err := l.Accept()
			switch {
			case err == nil:
				p.wg.Go(func() { p.greet(conn, secure, calls, requests) })
			case errors.Is(err, net.ErrClosed) || p.ctx.Err() != nil:
				return
			default:
				p.cfg.Logger.Warn("the etcd endpoint cannot accept connections", "error", err)
				pause(p.ctx, time.Second)
			}
		}
	})
}

// greet hands a connection to the server of its protocol.
func (p *Proxy) greet(plain net.Conn, secure *tls.Config, calls, requests *handoff) {
	ctx, cancel := context.WithTimeout(p.ctx, greetTimeout)
	defer cancel()
	keep := context.AfterFunc(ctx, func() { plain.Close() })
	c := &clientConn{Conn: plain, addr: clientAddr{Addr: plain.RemoteAddr()}}
	if secure != nil {
		t := tls.Server(plain, secure)
		if err := t.HandshakeContext(ctx); err != nil {
			p.cfg.Logger.Warn("the etcd endpoint refused a connection", "from", c.addr.Addr, "error", pki.Why(err))
			pki.Refuse(plain)
			return
		}
		if chain := t.ConnectionState().PeerCertificates; len(chain) > 0 {
			c.addr.commonName = chain[0].Subject.CommonName
		}
		c.Conn = t
	}
	const http2, tlsRecord = "PRI", 0x16 // how each begins
	c.reader = bufio.NewReaderSize(c.Conn, len(http2))
	first, err := c.reader.Peek(len(http2))
	if err != nil || first[0] == tlsRecord {
		return
	}
	to := requests
	if string(first) == http2 {
		to = calls
	}
	if to.give(ctx, c) == nil {
		keep()
	}
}

// clientConn is a connection whose first bytes have been looked at.
type clientConn struct {
	net.Conn
	reader *bufio.Reader
	addr   clientAddr
}

func (c *clientConn) Read(b []byte) (int, error) { return c.reader.Read(b) }
func (c *clientConn) RemoteAddr() net.Addr       { return c.addr }

// clientAddr carries the name of a client's certificate to its calls.
type clientAddr struct {
	net.Addr
	commonName string
}

// handoff is a listener that is given its connections.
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

func (h *handoff) give(ctx context.Context, c net.Conn) error {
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
