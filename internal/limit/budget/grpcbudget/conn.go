package grpcbudget

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"net"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/internal/limit/budget"
)

// Listener applies [Wrap] to each connection.
type Listener struct{ net.Listener }

// Accept implements net.Listener.
func (l Listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return Wrap(c), nil
}

// Wrap prepares a connection for a grpc.Server. The connection must carry unencrypted HTTP/2 from
// its first byte. Without Wrap, stalled streams are not ended.
func Wrap(c net.Conn) net.Conn {
	return &conn{Conn: c, frames: frames{payload: len(http2.ClientPreface)}}
}

type conn struct {
	net.Conn
	writes atomic.Uint64 // incremented before and after each write, so it is odd during a write
	reads  atomic.Uint64 // incremented for each read in which a frame begins
	unread atomic.Int64  // bytes of queued replies that are not charged; see TrackReply
	// sampled estimates the memory used by calls whose tiny replies are still queued; see
	// CountUnread.
	sampled    atomic.Int64
	sampleRead atomic.Int64 // when the last of those replies was written, in Unix nanoseconds
	resetting  atomic.Bool  // whether the slice c.resets is non-empty
	wasReset   atomic.Bool  // the method reset has been called, so a read may have been interrupted
	waiting    atomic.Int64 // calls that wait for events; see HoldStream
	inProgress atomic.Int32 // the number of entries in the map c.requests

	credited time.Time // when creditSenders last ran; used only by the writing goroutine

	// The next two fields are used only by the reading goroutine.
	frames   frames
	injected []byte

	mu       sync.Mutex // guards the fields below
	closed   bool
	resets   []byte
	senders  map[*Sender]struct{}    // the senders that have bytes charged to the budget
	requests map[uint32]*budget.Hold // large requests that are being read, by stream ID
}

// localAddr carries the connection, so that connOf can find it from a call's context.
type localAddr struct {
	net.Addr
	conn *conn
}

func (c *conn) LocalAddr() net.Addr { return localAddr{c.Conn.LocalAddr(), c} }

// connOf returns the connection of a call, or nil if it is not wrapped.
func connOf(ctx context.Context) *conn {
	if p, ok := peer.FromContext(ctx); ok {
		if a, ok := p.LocalAddr.(localAddr); ok {
			return a.conn
		}
	}
	return nil
}

// streamID returns the HTTP/2 stream ID of a call, or 0.
func streamID(ctx context.Context) uint32 {
	if s := reflect.Indirect(reflect.ValueOf(grpc.ServerTransportStreamFromContext(ctx))); s.Kind() == reflect.Struct {
		if id := s.FieldByName("id"); id.Kind() == reflect.Uint32 {
			return uint32(id.Uint())
		}
	}
	return 0
}

func (c *conn) Write(p []byte) (int, error) {
	c.writes.Add(1)
	defer c.writes.Add(1)
	n, err := c.Conn.Write(p)
	if n >= bulkWrite && time.Since(c.credited) >= creditInterval {
		c.creditSenders()
	}
	return n, err
}

const (
	// bulkWrite is the smallest write that shows that the client is reading large messages.
	bulkWrite      = 16 << 10
	creditInterval = 100 * time.Millisecond
)

// creditSenders records progress for all streams of the connection. They share its bandwidth, so an
// individual stream may appear stalled although the client is reading.
func (c *conn) creditSenders() {
	c.credited = time.Now()
	c.mu.Lock()
	senders := slices.Collect(maps.Keys(c.senders))
	c.mu.Unlock()
	for _, s := range senders {
		s.onLinkProgress()
	}
}

// Read passes the client's frames through. At frame boundaries it inserts the frames that
// conn.reset has queued.
func (c *conn) Read(p []byte) (int, error) {
	for {
		into := p
		if c.resetting.Load() {
			if c.frames.atBoundary() {
				c.takeResets()
			}
			into = p[:min(len(p), c.frames.untilBoundary())]
		}
		if len(c.injected) > 0 {
			n := copy(p, c.injected)
			c.injected = c.injected[n:]
			return n, nil
		}
		n, err := c.Conn.Read(into)
		c.frames.advance(into[:n], c)
		if err == nil || !c.wasReset.Load() || !isTimeout(err) {
			return n, err
		}
		// Clear the deadline that conn.reset set to interrupt the read. Nothing else sets a read
		// deadline once there are streams.
		if err := c.SetReadDeadline(time.Time{}); err != nil || n > 0 {
			return n, err
		}
	}
}

func isTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}

func (c *conn) takeResets() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.injected, c.resets = append(c.injected, c.resets...), nil
	c.resetting.Store(false)
	c.reads.Add(1)
}

// reset makes the server drop the queued data of a stream and send RST_STREAM. It feeds the server
// a WINDOW_UPDATE of zero, which is a stream error (RFC 9113, section 6.9). Closing the
// connection instead would end the calls of all users of an agent. Verify this behaviour when
// upgrading grpc-go.
func (c *conn) reset(stream uint32) {
	c.mu.Lock()
	c.resets = append(c.resets, 0, 0, 4, byte(http2.FrameWindowUpdate), 0)
	c.resets = append(binary.BigEndian.AppendUint32(c.resets, stream), 0, 0, 0, 0)
	c.wasReset.Store(true)
	c.resetting.Store(true)
	c.mu.Unlock()
	_ = c.SetReadDeadline(time.Unix(1, 0)) // fails only if the connection is closed
}

// resetTimeout is how long a connection has to carry out a reset.
const resetTimeout = 2 * time.Second

// abort resets a stream. It calls the function done after resetTimeout, by which time the stream's
// data has been dropped. The connection may have been stuck for all that time, either in one write
// or in the middle of one client frame. In that case all its streams are stalled, so abort closes
// the connection.
func (c *conn) abort(stream uint32, done func()) {
	if stream == 0 {
		_ = c.Close()
		return
	}
	writes, reads := c.writes.Load(), c.reads.Load()
	c.reset(stream)
	time.AfterFunc(resetTimeout, func() {
		if writes%2 == 1 && c.writes.Load() == writes || c.reads.Load() == reads {
			_ = c.Close()
		}
		done()
	})
}

// Close closes the connection and releases the budget charges for its queued messages. They must be
// released here, because grpc-go abandons the messages' buffers without freeing them.
func (c *conn) Close() error {
	c.mu.Lock()
	senders := c.senders
	c.closed, c.senders = true, nil
	c.mu.Unlock()
	for s := range senders {
		s.drop()
	}
	return c.Conn.Close()
}

// add registers s and returns true. If the connection is closed, it returns false instead.
func (c *conn) add(s *Sender) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	if c.senders == nil {
		c.senders = map[*Sender]struct{}{}
	}
	c.senders[s] = struct{}{}
	return true
}

func (c *conn) remove(s *Sender) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.senders, s)
}

// observe makes each DATA frame of a stream count as progress for the given Hold. If the Hold is
// nil, the stream is no longer observed.
func (c *conn) observe(stream uint32, hold *budget.Hold) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.requests == nil {
		c.requests = map[uint32]*budget.Hold{}
	}
	c.requests[stream] = hold
	if hold == nil {
		delete(c.requests, stream)
	}
	c.inProgress.Store(int32(len(c.requests)))
}

func (c *conn) received(stream uint32) {
	if c.inProgress.Load() > 0 {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.requests[stream].Progress()
	}
}

// frames tracks the frame boundaries in the bytes that a client sends.
type frames struct {
	header   [9]byte
	filled   int  // bytes of header read so far
	payload  int  // bytes left of the current frame
	inHeader bool // a CONTINUATION frame must follow
}

func (f *frames) atBoundary() bool { return f.filled == 0 && f.payload == 0 && !f.inHeader }

// untilBoundary returns how many bytes can be read without passing the end of a frame.
func (f *frames) untilBoundary() int {
	if f.payload > 0 {
		return f.payload
	}
	return len(f.header) - f.filled
}

func (f *frames) advance(p []byte, c *conn) {
	counted := false
	for len(p) > 0 {
		if f.payload > 0 {
			n := min(f.payload, len(p))
			f.payload, p = f.payload-n, p[n:]
			continue
		}
		n := copy(f.header[f.filled:], p)
		if f.filled, p = f.filled+n, p[n:]; f.filled < len(f.header) {
			return
		}
		f.filled, f.payload = 0, int(binary.BigEndian.Uint32(f.header[:])>>8)
		if !counted {
			counted = true
			c.reads.Add(1)
		}
		switch http2.FrameType(f.header[3]) {
		case http2.FrameHeaders, http2.FrameContinuation:
			f.inHeader = !http2.Flags(f.header[4]).Has(http2.FlagHeadersEndHeaders)
		case http2.FrameData:
			if f.payload > 0 {
				c.received(binary.BigEndian.Uint32(f.header[5:]))
			}
		default:
		}
	}
}
