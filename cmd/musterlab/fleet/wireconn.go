package fleet

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

const (
	// The flow-control windows of an agent. It acknowledges a quarter of a window at a time.
	streamWindow, connWindow = 64 << 10, 4 << 20
	initialWindow            = 65535
	maxFrame                 = 16 << 10
)

// A wireConn is a gRPC connection that handles all messages on one goroutine. That makes a message
// several times cheaper than with the gRPC library. It sends only small requests, and so ignores the
// member's flow-control windows.
type wireConn struct {
	conn   net.Conn
	framer *http2.Framer
	ended  chan struct{} // closed when the connection has failed
	heard  atomic.Int64  // when the last frame arrived, in Unix nanoseconds
	// checked is set once the member has answered the calls with which an agent checks a connection.
	checked bool

	mu      sync.Mutex // guards the fields below, and all writes
	out     *bufio.Writer
	headers bytes.Buffer
	encoder *hpack.Encoder
	streams map[uint32]*wireStream
	nextID  uint32
	history string
	unacked uint32
	err     error // why the connection has ended
}

// A wireStream is a call. Its functions run on the connection's goroutine.
type wireStream struct {
	receive func(message []byte) error // must not keep the message
	end     func(error)

	partial []byte
	unacked uint32
}

// newWireConn speaks HTTP/2 on a TLS connection, which it closes if that fails.
func newWireConn(ctx context.Context, conn *tls.Conn) (*wireConn, error) {
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	c := &wireConn{conn: conn, ended: make(chan struct{}), out: bufio.NewWriterSize(conn, 1<<10), streams: map[uint32]*wireStream{}, nextID: 1, history: historyid.Query}
	c.framer, c.encoder = http2.NewFramer(c.out, conn), hpack.NewEncoder(&c.headers)
	c.framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	c.framer.SetReuseFrames()
	c.write(func() error {
		_, err := c.out.WriteString(http2.ClientPreface)
		return errors.Join(err, c.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: streamWindow}), c.framer.WriteWindowUpdate(0, connWindow-initialWindow))
	})
	c.heard.Store(time.Now().UnixNano())
	go c.read()
	return c, nil
}

// silence returns the time since the last frame arrived.
func (c *wireConn) silence() time.Duration { return time.Since(time.Unix(0, c.heard.Load())) }

func (c *wireConn) isOpen() bool { return c != nil && !chanutil.IsClosed(c.ended) }

// close ends the connection, which may be nil.
func (c *wireConn) close() {
	if c != nil {
		c.conn.Close()
	}
}

// cancel ends a call.
func (c *wireConn) cancel(id uint32) {
	c.write(func() error {
		delete(c.streams, id)
		return c.framer.WriteRSTStream(id, http2.ErrCodeCancel)
	})
}

// write sends what frames writes in one packet. An error ends the connection.
func (c *wireConn) write(frames func() error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if frames() != nil || c.out.Flush() != nil {
		c.conn.Close()
	}
}

// open starts a call with one request, and returns its ID. If last is set, no other request follows.
// The metadata is a list of names and values.
func (c *wireConn) open(method string, metadata []string, request proto.Message, last bool, s *wireStream) (id uint32) {
	var ended error
	c.write(func() error {
		if ended = c.err; ended != nil {
			return ended
		}
		id, c.nextID = c.nextID, c.nextID+2
		c.streams[id] = s
		c.headers.Reset()
		fields := append([]string{
			":method", "POST", ":scheme", "https", ":path", method, ":authority", "member", "content-type", "application/grpc",
			"user-agent", "muster-fleet", "te", "trailers", historyid.Key, c.history,
		}, metadata...)
		for i := 0; i < len(fields); i += 2 {
			_ = c.encoder.WriteField(hpack.HeaderField{Name: fields[i], Value: fields[i+1]}) // a buffer never fails
		}
		return errors.Join(c.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: c.headers.Bytes(), EndHeaders: true}), c.writeMessage(id, request, last))
	})
	if ended != nil {
		s.end(ended)
	}
	return id
}

// send sends a further request of a call.
func (c *wireConn) send(id uint32, request proto.Message) {
	c.write(func() error { return c.writeMessage(id, request, false) })
}

// closeSend tells the member that a call has no further request.
func (c *wireConn) closeSend(id uint32) {
	c.write(func() error { return c.framer.WriteData(id, true, nil) })
}

func (c *wireConn) writeMessage(id uint32, m proto.Message, last bool) error {
	b, err := proto.MarshalOptions{}.MarshalAppend(make([]byte, 5), m)
	binary.BigEndian.PutUint32(b[1:], uint32(len(b)-5))
	for ; err == nil && len(b) > 0; b = b[min(len(b), maxFrame):] {
		err = c.framer.WriteData(id, last && len(b) <= maxFrame, b[:min(len(b), maxFrame)])
	}
	return err
}

// call makes a call with one response. The response must not be used after an error.
func (c *wireConn) call(ctx context.Context, method string, metadata []string, request, response proto.Message) error {
	const timeout = clientinfo.MaxWait
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	ended := make(chan error, 1)
	c.open(method, append([]string{"grpc-timeout", fmt.Sprint(timeout.Microseconds(), "u")}, metadata...), request, true, &wireStream{
		receive: func(b []byte) error { return proto.Unmarshal(b, response) },
		end:     func(err error) { ended <- err },
	})
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return fmt.Errorf("%s: %w", method, ctx.Err())
	}
}

// read handles frames until the connection fails, and then ends all calls.
func (c *wireConn) read() {
	var err error
	for err == nil {
		var frame http2.Frame
		c.heard.Store(time.Now().UnixNano())
		if frame, err = c.framer.ReadFrame(); err == nil {
			err = c.handle(frame)
		}
	}
	c.conn.Close()
	c.mu.Lock()
	streams := c.streams
	c.streams, c.err = nil, err
	c.mu.Unlock()
	close(c.ended)
	for _, s := range streams {
		s.end(err)
	}
}

func (c *wireConn) handle(frame http2.Frame) error {
	id := frame.Header().StreamID
	switch f := frame.(type) {
	case *http2.DataFrame:
		return c.handleData(id, f.Data())
	case *http2.MetaHeadersFrame:
		c.handleHeaders(id, f)
	case *http2.RSTStreamFrame:
		c.finish(id, http2.StreamError{StreamID: id, Code: f.ErrCode})
	case *http2.SettingsFrame:
		if !f.IsAck() {
			c.write(c.framer.WriteSettingsAck)
		}
	case *http2.PingFrame:
		if !f.IsAck() {
			c.write(func() error { return c.framer.WritePing(true, f.Data) })
		}
	case *http2.GoAwayFrame:
		return io.EOF
	}
	return nil
}

func (c *wireConn) handleHeaders(id uint32, f *http2.MetaHeadersFrame) {
	var code, message string
	for _, field := range f.Fields {
		switch field.Name {
		case historyid.Key:
			c.mu.Lock()
			c.history = field.Value
			c.mu.Unlock()
		case "grpc-status":
			code = field.Value
		case "grpc-message":
			message = field.Value
		}
	}
	if code == "0" {
		c.finish(id, nil)
	} else if f.StreamEnded() {
		c.finish(id, fmt.Errorf("status %s: %s", code, message))
	}
}

func (c *wireConn) finish(id uint32, err error) {
	c.mu.Lock()
	s := c.streams[id]
	delete(c.streams, id)
	c.mu.Unlock()
	if s != nil {
		s.end(err)
	}
}

func (c *wireConn) handleData(id uint32, data []byte) error {
	c.mu.Lock()
	s := c.streams[id]
	c.mu.Unlock()
	c.acknowledge(0, &c.unacked, len(data), connWindow)
	if s == nil {
		return nil
	}
	c.acknowledge(id, &s.unacked, len(data), streamWindow)
	if len(s.partial) > 0 {
		data = append(s.partial, data...)
	}
	for len(data) >= 5 {
		end := 5 + int(binary.BigEndian.Uint32(data[1:]))
		if len(data) < end {
			break
		}
		if err := s.receive(data[5:end]); err != nil {
			return err
		}
		data = data[end:]
	}
	s.partial = append([]byte(nil), data...)
	return nil
}

func (c *wireConn) acknowledge(id uint32, unacked *uint32, n int, window uint32) {
	if *unacked += uint32(n); *unacked >= window/4 {
		c.write(func() error { return c.framer.WriteWindowUpdate(id, *unacked) })
		*unacked = 0
	}
}
