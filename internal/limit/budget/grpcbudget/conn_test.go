package grpcbudget

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/test/bufconn"
)

// These tests check the package's assumptions about grpc-go. If one fails after an upgrade, stalled
// clients can hold memory again: adapt the package, not the test.

// rawCodec sends buffers as they are.
type rawCodec struct{}

func (rawCodec) Marshal(v any) (mem.BufferSlice, error) { return v.(mem.BufferSlice), nil }
func (rawCodec) Unmarshal(mem.BufferSlice, any) error   { return nil }
func (rawCodec) Name() string                           { return "proto" }

// A windowless is a test client that grants no flow-control window to its streams, so that all
// replies stay queued on the server.
type windowless struct {
	*testing.T
	framer *http2.Framer
	frames chan http2.FrameHeader
}

func serveWindowless(t *testing.T, handle func(grpc.ServerStream) error) windowless {
	s := grpc.NewServer(grpc.ForceServerCodecV2(rawCodec{}),
		grpc.UnknownServiceHandler(func(_ any, ss grpc.ServerStream) error { return handle(ss) }))
	lis := bufconn.Listen(64 << 10)
	go func() { _ = s.Serve(Listener{lis}) }()
	t.Cleanup(s.Stop)
	conn, err := lis.Dial()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	c := windowless{t, http2.NewFramer(conn, nil), make(chan http2.FrameHeader, 1<<14)}
	go c.read(conn)
	_, err = io.WriteString(conn, http2.ClientPreface)
	if err = errors.Join(err, c.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c windowless) read(conn net.Conn) {
	for f := http2.NewFramer(nil, conn); ; {
		frame, err := f.ReadFrame()
		if err != nil {
			return
		}
		c.frames <- frame.Header()
	}
}

func (c windowless) call(id uint32) {
	c.Helper()
	var block bytes.Buffer
	e := hpack.NewEncoder(&block)
	for _, f := range [][2]string{{":method", "POST"}, {":scheme", "http"}, {":authority", "a"}, {":path", "/s/m"}, {"content-type", "application/grpc"}} {
		// Writing to a bytes.Buffer does not fail.
		_ = e.WriteField(hpack.HeaderField{Name: f[0], Value: f[1], Sensitive: true})
	}
	if err := c.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: true}); err != nil {
		c.Fatal(err)
	}
	synctest.Wait()
}

// received reports whether a frame of a type has arrived for a stream since the last call.
func (c windowless) received(kind http2.FrameType, id uint32) (found bool) {
	synctest.Wait()
	for len(c.frames) > 0 {
		h := <-c.frames
		found = found || h.Type == kind && h.StreamID == id
	}
	return found
}

func TestAResetFreesTheQueuedDataOfOneStream(t *testing.T) {
	for name, returns := range map[string]bool{"the handler has returned": true, "the handler waits": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				calls := make(chan context.Context, 2)
				var freed atomic.Int32
				c := serveWindowless(t, func(ss grpc.ServerStream) error {
					calls <- ss.Context()
					err := ss.SendMsg(mem.BufferSlice{mem.SliceBuffer(make([]byte, 1000)), newMarker(func() { freed.Add(1) })})
					if !returns {
						<-ss.Context().Done()
					}
					return err
				})
				c.call(5)
				c.call(7)
				ctx := <-calls
				if _, ok := grpc.ServerTransportStreamFromContext(ctx).(transportStream); !ok {
					t.Error("the server stream lacks the methods of transportStream")
				}
				if id := streamID(ctx); id != 5 || connOf(ctx) == nil {
					t.Fatalf("the stream has ID %d and connection %v", id, connOf(ctx))
				}
				if freed.Load() != 0 {
					t.Fatal("a marker was freed while its message was queued")
				}
				connOf(ctx).reset(5)
				if reset := c.received(http2.FrameRSTStream, 5); !reset || freed.Load() != 1 || ctx.Err() == nil {
					t.Errorf("RST_STREAM sent: %v, messages freed: %d, context: %v", reset, freed.Load(), ctx.Err())
				}
				if err := c.framer.WriteWindowUpdate(7, 2000); err != nil {
					t.Fatal(err)
				}
				if sent := c.received(http2.FrameData, 7); !sent || freed.Load() != 2 {
					t.Errorf("the other stream's data sent: %v, messages freed: %d", sent, freed.Load())
				}
			})
		})
	}
}

func TestUnreadRepliesClogAConnectionUntilTheyAreRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const calls = cloggedBytes/(sampleRate*(Tiny+callOverhead)) + 1
		served := make(chan context.Context, calls)
		c := serveWindowless(t, func(ss grpc.ServerStream) error {
			served <- ss.Context()
			return ss.SendMsg(CountUnread(ss.Context(), mem.BufferSlice{mem.SliceBuffer(make([]byte, Tiny))}))
		})
		var ctx context.Context
		for i := range uint32(calls) {
			c.call(2*i + 1)
			if ctx = <-served; Clogged(ctx) != (i == calls-1) {
				t.Fatalf("after %d of %d replies, clogged: %v", i+1, calls, Clogged(ctx))
			}
		}
		if err := c.framer.WriteWindowUpdate(1, 2*Tiny); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if Clogged(ctx) {
			t.Error("still clogged after a reply was read")
		}
	})
}
