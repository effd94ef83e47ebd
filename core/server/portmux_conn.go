package server

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/base/socket"
)

// clientConn is an accepted connection. It counts traffic, and frees its connection slot the first
// time that it is closed.
type clientConn struct {
	sniffed
	socket.Ending
	mux    *portMux
	host   netip.Addr
	client *access.Conn // the wrapper that a server reads from; nil until the protocol is known
	closed sync.Once
	growth atomic.Pointer[time.Timer] // runs while the connection counts in memoryGuard.growing
	// leaveTurn is set only during the TLS handshake, when a single goroutine uses the connection.
	leaveTurn func()
	// admittedUntil is when input must be admitted again. It is zero until a server owns the connection.
	admittedUntil time.Time
}

func (c *clientConn) Read(b []byte) (int, error) {
	if len(c.seen) == 0 {
		c.endTurn()
	}
	n, err := c.ReadVia(&c.sniffed, b)
	if n > 0 {
		c.mux.ticker.Stir()
		c.mux.received.Add(float64(n))
	}
	if !c.admittedUntil.IsZero() && !errors.Is(err, os.ErrDeadlineExceeded) {
		c.awaitAdmission(n)
	}
	return n, err
}

func (c *clientConn) Write(b []byte) (int, error) {
	c.endTurn()
	n, err := c.WriteVia(c.Conn, b)
	if n > 0 {
		c.mux.sent.Add(float64(n))
	}
	return n, err
}

// reject sends an HTTP 400 response and gives the client time to read it.
func (c *clientConn) reject(reason string) {
	_, _ = io.WriteString(c, "HTTP/1.0 400 Bad Request\r\n\r\n"+reason+"\n")
	pki.Drain(c.Conn)
}

func (c *clientConn) Close() error {
	err := c.Conn.Close()
	c.closed.Do(func() {
		c.mux.releaseSlot(c.host)
		// Otherwise a refused client that keeps reconnecting would make all new connections wait.
		if growth := c.growth.Load(); growth != nil && growth.Stop() {
			c.mux.memory.growing.Add(-1)
		}
	})
	return err
}

// A connQueue is a net.Listener that accepts the connections passed to put.
type connQueue struct {
	addr  net.Addr
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

func newConnQueue(addr net.Addr) *connQueue {
	return &connQueue{addr: addr, conns: make(chan net.Conn), done: make(chan struct{})}
}

func (q *connQueue) put(c net.Conn) bool {
	select {
	case q.conns <- c:
		return true
	case <-q.done:
		return false
	}
}

func (q *connQueue) Accept() (net.Conn, error) {
	select {
	case c := <-q.conns:
		return c, nil
	case <-q.done:
		return nil, net.ErrClosed
	}
}

func (q *connQueue) Addr() net.Addr { return q.addr }

func (q *connQueue) Close() error {
	q.once.Do(func() { close(q.done) })
	return nil
}
