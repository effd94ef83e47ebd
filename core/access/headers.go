package access

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/limit/budget"
)

const (
	// MaxHeaderBytes is the header size limit for an HTTP server that uses MeterHeaders.
	MaxHeaderBytes = 64 << 10
	// smallHeader is the size above which a request header counts against the budget.
	smallHeader = 12 << 10
)

// headerListener counts large request headers against the memory budget. It charges them to the
// client's address, because the user is not known yet.
type headerListener struct {
	net.Listener
	ctx    context.Context // the server's context
	budget *budget.Budget
}

// MeterHeaders returns a listener whose large request headers count against b. The server must use
// TrackHeaders as its ConnState hook. A connection stops waiting for memory when ctx is done.
func MeterHeaders(ctx context.Context, lis net.Listener, b *budget.Budget) net.Listener {
	return headerListener{lis, ctx, b.Inbound()}
}

func (l headerListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if outer, ok := c.(*Conn); ok { // keep *Conn outermost, where the router expects it
		outer.Conn = &headerConn{Conn: outer.Conn, listener: l}
		return outer, nil
	}
	return &headerConn{Conn: c, listener: l}, nil
}

// SetDeadline sets the deadline of the underlying listener, if it supports deadlines.
func (l headerListener) SetDeadline(t time.Time) error {
	if inner, ok := l.Listener.(interface{ SetDeadline(time.Time) error }); ok {
		return inner.SetDeadline(t)
	}
	return nil
}

type headerConn struct {
	net.Conn
	listener headerListener

	mu     sync.Mutex // guards the fields below
	active bool       // the header is complete
	read   int
	hold   *budget.Hold
}

// NetConn returns the underlying connection.
func (c *headerConn) NetConn() net.Conn { return c.Conn }

func (c *headerConn) Read(p []byte) (int, error) {
	c.mu.Lock()
	var hold *budget.Hold
	if !c.active && c.read > smallHeader && c.hold == nil {
		account := budget.Account("", c.RemoteAddr().String())
		// Ignore the error: SetReadDeadline fails only if the connection is already closed.
		hold = c.listener.budget.Open(account, func() { _ = c.SetReadDeadline(time.Unix(1, 0)) })
		c.hold = hold
	}
	c.mu.Unlock()
	if err := hold.Acquire(c.listener.ctx, 2*MaxHeaderBytes); err != nil {
		return 0, err
	}
	n, err := c.Conn.Read(p)
	c.mu.Lock()
	c.read += n
	c.mu.Unlock()
	return n, err
}

// TrackHeaders is the ConnState hook of a server with a headerListener.
func TrackHeaders(conn net.Conn, state http.ConnState) {
	switch outer := conn.(type) {
	case *Conn:
		conn = outer.Conn
	case *tls.Conn:
		conn = outer.NetConn()
	}
	c, ok := conn.(*headerConn)
	if !ok {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.active = state == http.StateActive || state == http.StateHijacked
	if state == http.StateActive {
		c.hold.Busy()
		return
	}
	c.hold.Close()
	c.hold, c.read = nil, 0
}
