package socket

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
)

// An Ending records how a connection ends. All reads and writes must pass through it, below TLS.
type Ending struct {
	eof, failed atomic.Bool
	writing     sync.Mutex // held until the result of a write has been recorded
}

// ReadVia reads from the connection c.
func (e *Ending) ReadVia(c io.Reader, b []byte) (int, error) {
	n, err := c.Read(b)
	e.record(err)
	return n, err
}

// WriteVia writes to the connection c.
func (e *Ending) WriteVia(c io.Writer, b []byte) (int, error) {
	e.writing.Lock()
	defer e.writing.Unlock()
	n, err := c.Write(b)
	e.record(err)
	return n, err
}

func (e *Ending) record(err error) {
	if errors.Is(err, io.EOF) {
		e.eof.Store(true)
	} else if errno, ok := errors.AsType[syscall.Errno](err); ok && errno != syscall.EPIPE {
		e.failed.Store(true) // EPIPE also follows an orderly close
	}
}

// hungUp waits for a write in progress. The kernel reports a reset only once, so if the write gets
// that error, a read gets EOF.
func (e *Ending) hungUp() bool {
	if !e.eof.Load() {
		return false
	}
	e.writing.Lock()
	defer e.writing.Unlock()
	return !e.failed.Load()
}

// HungUp reports whether the peer has closed c in the orderly way, as the kernel does for a process
// that exits. It is false after a reset or a local close, and unless c, or a connection below it,
// embeds an [Ending].
func HungUp(c net.Conn) bool {
	e, ok := find[interface{ hungUp() bool }](c)
	return ok && e.hungUp()
}

// WatchEnd returns a connection for which [HungUp] works.
func WatchEnd(c net.Conn) net.Conn { return &watched{Conn: c, release: func() {}} }

type watched struct {
	net.Conn
	Ending
	release func()
}

func (c *watched) Read(b []byte) (int, error)  { return c.ReadVia(c.Conn, b) }
func (c *watched) Write(b []byte) (int, error) { return c.WriteVia(c.Conn, b) }
func (c *watched) NetConn() net.Conn           { return c.Conn }

func (c *watched) Close() error {
	defer c.release()
	return c.Conn.Close()
}

// LimitListener returns a listener that has at most n open connections, each as from [WatchEnd].
func LimitListener(l net.Listener, n int) net.Listener {
	closed := make(chan struct{})
	return &limited{l, make(chan struct{}, n), closed, sync.OnceFunc(func() { close(closed) })}
}

type limited struct {
	net.Listener
	slots  chan struct{}
	closed <-chan struct{}
	close  func()
}

func (l *limited) Accept() (net.Conn, error) {
	select {
	case l.slots <- struct{}{}:
	case <-l.closed:
		return nil, net.ErrClosed
	}
	release := sync.OnceFunc(func() { <-l.slots })
	c, err := l.Listener.Accept()
	if err != nil {
		release()
		return nil, err
	}
	return &watched{Conn: c, release: release}, nil
}

func (l *limited) Close() error {
	l.close()
	return l.Listener.Close()
}

// Innermost returns the connection below all wrappers that have the method NetConn, as *tls.Conn does.
func Innermost(c net.Conn) net.Conn {
	for {
		outer, ok := c.(interface{ NetConn() net.Conn })
		if !ok {
			return c
		}
		c = outer.NetConn()
	}
}

// find returns the first T among c and the connections below it.
func find[T any](c net.Conn) (T, bool) {
	for {
		found, ok := c.(T)
		outer, wraps := c.(interface{ NetConn() net.Conn })
		if ok || !wraps {
			return found, ok
		}
		c = outer.NetConn()
	}
}
