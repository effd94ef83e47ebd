package node

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc/test/bufconn"
)

// These tests use an in-memory network so that they can run in a synctest bubble, where waiting
// takes no real time and CPU load cannot cause elections.
var (
	ports     sync.Map // the newest *port at each address
	addresses atomic.Int64
)

func newAddress() string { return fmt.Sprintf("host%d.test:2380", addresses.Add(1)) }

// port is an in-memory listener.
type port struct {
	addr    string
	backlog chan net.Conn
	overdue chan struct{} // holds a value once the deadline has passed
	closed  chan struct{}
	once    sync.Once
}

func listen(addr string) net.Listener {
	p := &port{addr: addr, backlog: make(chan net.Conn), overdue: make(chan struct{}, 1), closed: make(chan struct{})}
	ports.Store(addr, p)
	return p
}

func (p *port) Addr() net.Addr { return &net.UnixAddr{Net: "memory", Name: p.addr} }

func (p *port) Accept() (net.Conn, error) {
	select {
	case conn := <-p.backlog:
		return conn, nil
	case <-p.overdue:
		return nil, os.ErrDeadlineExceeded
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// SetDeadline treats any nonzero deadline as already passed.
func (p *port) SetDeadline(at time.Time) error {
	select {
	case <-p.overdue:
	default:
	}
	if !at.IsZero() {
		p.overdue <- struct{}{}
	}
	return nil
}

func (p *port) Close() error {
	p.once.Do(func() { close(p.closed) })
	return nil
}

func dial(ctx context.Context, url string) (net.Conn, error) {
	found, ok := ports.Load(strings.TrimPrefix(url, "http://"))
	if !ok {
		return nil, syscall.ECONNREFUSED
	}
	p := found.(*port)
	near, far := bufferedPipe()
	select {
	case p.backlog <- far:
		return near, nil
	case <-p.closed:
		return nil, syscall.ECONNREFUSED
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func bufferedPipe() (near, far net.Conn) {
	l := bufconn.Listen(32 << 10)
	var wg sync.WaitGroup
	wg.Go(func() { far, _ = l.Accept() })
	near, _ = l.Dial() // Accept and Dial cannot fail while l is open
	wg.Wait()
	return near, far
}

// slowConn is a connection on which a write takes a millisecond.
type slowConn struct{ net.Conn }

func (d slowConn) Write(b []byte) (int, error) {
	<-time.After(time.Millisecond)
	return d.Conn.Write(b)
}

func dialSlow(ctx context.Context, url string) (net.Conn, error) {
	conn, err := dial(ctx, url)
	if err != nil {
		return nil, err
	}
	return slowConn{conn}, nil
}
