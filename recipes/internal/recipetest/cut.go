package recipetest

import (
	"bytes"
	"context"
	"net"
	"sync/atomic"

	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// A Cut disconnects a client at a chosen moment, until Restore.
type Cut struct {
	request atomic.Pointer[string]
	answer  atomic.Bool
	off     chan struct{} // signalled when the client is cut off
	mend    chan struct{}
	pending atomic.Bool
}

// Cuttable returns a client and the Cut that controls its connection.
func Cuttable(cluster *mustertest.Cluster) (*sdk.Client, *Cut) {
	c := &Cut{off: make(chan struct{}, 1), mend: make(chan struct{})}
	return cluster.Open(sdk.Config{Dial: func(ctx context.Context, addr string) (net.Conn, error) {
		if c.pending.Load() {
			select {
			case <-c.mend:
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		var d net.Dialer
		conn, err := d.DialContext(ctx, "tcp", addr)
		return cuttable{conn, c}, err
	}}), c
}

// AtRequest cuts the client off at its next request that contains the given text, and drops that
// request.
func (c *Cut) AtRequest(text string) { c.request.Store(&text) }

// AtResponse cuts the client off at the next message from the server, and drops that message.
func (c *Cut) AtResponse() { c.answer.Store(true) }

// Await returns once the client is cut off.
func (c *Cut) Await() { <-c.off }

// Restore lets the client connect again.
func (c *Cut) Restore() {
	c.pending.Store(false)
	close(c.mend)
}

type cuttable struct {
	net.Conn
	cut *Cut
}

func (c cuttable) off() error {
	c.cut.pending.Store(true)
	_ = c.Close()
	c.cut.off <- struct{}{}
	return net.ErrClosed
}

func (c cuttable) Write(b []byte) (int, error) {
	if text := c.cut.request.Load(); text != nil && bytes.Contains(b, []byte(*text)) && c.cut.request.CompareAndSwap(text, nil) {
		return 0, c.off()
	}
	return c.Conn.Write(b)
}

func (c cuttable) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.cut.answer.Load() && hasMessage(b[:max(n, 0)]) && c.cut.answer.CompareAndSwap(true, false) {
		return 0, c.off()
	}
	return n, err
}

// hasMessage reports whether the HTTP/2 frames include a DATA frame.
func hasMessage(frames []byte) bool {
	const header, data = 9, 0 // frame header size, DATA frame type
	for len(frames) > header {
		if frames[3] == data {
			return true
		}
		frames = frames[min(len(frames), header+(int(frames[0])<<16|int(frames[1])<<8|int(frames[2]))):]
	}
	return false
}
