package server

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/status"
)

// dialHTTP2 opens a raw HTTP/2 connection for sending frames that no client library would send.
func dialHTTP2(t *testing.T, s *Server) (net.Conn, *http2.Framer) {
	t.Helper()
	c := dial(t, strings.TrimPrefix(s.ClientURLs()[0], "http://"))
	if err := c.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	f := http2.NewFramer(c, c)
	f.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	if _, err := io.WriteString(c, http2.ClientPreface); err != nil {
		t.Fatal(err)
	}
	if err := f.WriteSettings(); err != nil {
		t.Fatal(err)
	}
	return c, f
}

// callHeaders returns the header block of a gRPC call.
func callHeaders(t *testing.T, path string) []byte {
	t.Helper()
	var b bytes.Buffer
	e := hpack.NewEncoder(&b)
	e.SetMaxDynamicTableSize(0) // keep each header block independent of earlier ones
	for _, h := range [][2]string{
		{":method", "POST"}, {":scheme", "http"}, {":path", path}, {":authority", "localhost"}, {"content-type", "application/grpc"}, {"te", "trailers"},
	} {
		if err := e.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]}); err != nil {
			t.Fatal(err)
		}
	}
	return b.Bytes()
}

// An alternative spelling of a method name must not bypass its access rule (CVE-2026-33186).
func TestNonCanonicalMethodNamesAreRejected(t *testing.T) {
	cfg, _ := testConfig(t)
	s := open(t, cfg)
	_, f := dialHTTP2(t, s)
	const method = "etcdserverpb.Auth/AuthStatus"
	stream := uint32(1)
	for _, w := range []struct{ path, status string }{
		{"/" + method, "0"}, {method, "12"}, {"//" + method, "12"}, {"/" + method + "/", "12"}, {"/x/" + method, "12"},
	} {
		err := f.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: callHeaders(t, w.path), EndHeaders: true})
		// Send an empty gRPC message.
		if err := errors.Join(err, f.WriteData(stream, true, make([]byte, 5))); err != nil {
			t.Fatal(err)
		}
		if got := statusOf(t, f, stream); got != w.status {
			t.Errorf("%s: gRPC status %q, want %q", w.path, got, w.status)
		}
		stream += 2
	}
}

// statusOf reads frames until it finds the gRPC status of stream.
func statusOf(t *testing.T, f *http2.Framer, stream uint32) string {
	t.Helper()
	for {
		frame, err := f.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		switch frame := frame.(type) {
		case *http2.SettingsFrame:
			if n, ok := frame.Value(http2.SettingMaxConcurrentStreams); !frame.IsAck() && (!ok || n > 1<<16) {
				t.Errorf("a connection may have %d streams, limited: %t", n, ok)
			}
		case *http2.MetaHeadersFrame:
			for _, h := range frame.Fields {
				if h.Name == "grpc-status" && frame.StreamID == stream {
					return h.Value
				}
			}
		}
	}
}

// An endless header block must not exhaust memory (CVE-2023-45288).
func TestEndlessHeadersEndTheirConnection(t *testing.T) {
	cfg, _ := testConfig(t)
	s := open(t, cfg)
	c, f := dialHTTP2(t, s)
	go func() { _, _ = io.Copy(io.Discard, c) }() // exits when c is closed
	if err := f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: callHeaders(t, "/etcdserverpb.KV/Put")}); err != nil {
		t.Fatal(err)
	}
	var field bytes.Buffer
	e := hpack.NewEncoder(&field)
	if err := e.WriteField(hpack.HeaderField{Name: "x", Value: strings.Repeat("~", 12<<10), Sensitive: true}); err != nil {
		t.Fatal(err)
	}
	for sent := 0; ; sent += field.Len() {
		if err := f.WriteContinuation(1, false, field.Bytes()); err != nil {
			break
		}
		if sent > 16<<20 { // allow for socket buffers
			t.Fatal("the server accepted an endless header block")
		}
	}
	if _, err := pb.NewKVClient(client(t, s)).Put(t.Context(), &pb.PutRequest{Key: []byte("k")}); err != nil {
		t.Errorf("another client: %v", err)
	}
}

// An oversized message is rejected by its declared length, before its body arrives.
func TestOversizedRequestIsRejectedBeforeItIsRead(t *testing.T) {
	cfg, _ := testConfig(t)
	s := open(t, cfg)
	_, f := dialHTTP2(t, s)
	stream := uint32(1)
	for _, method := range []string{"KV/Range", "KV/Put", "Lease/LeaseGrant", "Auth/RoleAdd", "Watch/Watch"} {
		err := f.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: callHeaders(t, "/etcdserverpb."+method), EndHeaders: true})
		announced := binary.BigEndian.AppendUint32([]byte{0}, uint32(s.maxRequestBytes()+512<<10+1))
		if err := errors.Join(err, f.WriteData(stream, false, announced)); err != nil {
			t.Fatal(err)
		}
		if got := statusOf(t, f, stream); got != "8" { // resource exhausted
			t.Errorf("%s: gRPC status %q", method, got)
		}
		stream += 2
	}
}

// A small compressed request must not expand without limit (as in CVE-2025-11374).
func TestDecompressedRequestSizeIsLimited(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped with -short: tests a size, and is slow under the race detector")
	}
	cfg, _ := testConfig(t)
	s := open(t, cfg)
	bomb := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 64<<20)}
	_, err := pb.NewKVClient(client(t, s)).Put(t.Context(), bomb, grpc.UseCompressor(gzip.Name))
	if status.Code(err) != codes.ResourceExhausted || !strings.Contains(err.Error(), "larger than max") {
		t.Errorf("a compressed request of 64 MB: %v", err)
	}
}

// A client can start calls and cancel them immediately at little cost. Such calls must cost the
// member little too (CVE-2023-44487).
func TestRapidResetDoesNotBlockOtherClients(t *testing.T) {
	cfg, _ := testConfig(t)
	s := open(t, cfg)
	c, f := dialHTTP2(t, s)
	go func() { _, _ = io.Copy(io.Discard, c) }() // exits when c is closed
	other := pb.NewKVClient(client(t, s))
	headers := callHeaders(t, "/etcdserverpb.KV/Range")
	for stream := uint32(1); stream < 100_000; stream += 2 {
		err := f.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: headers, EndHeaders: true})
		if errors.Join(err, f.WriteRSTStream(stream, http2.ErrCodeCancel)) != nil {
			break // the member closed the connection
		}
		if stream%10_000 != 1 {
			continue
		}
		if n := runtime.NumGoroutine(); n > 5000 {
			t.Fatalf("%d goroutines after %d calls", n, stream/2)
		}
		if _, err := other.Put(t.Context(), &pb.PutRequest{Key: []byte("k")}); err != nil {
			t.Fatalf("another client after %d calls: %v", stream/2, err)
		}
	}
}

// The member limits the number of watchers but not their memory, so each watcher must use little
// memory.
func TestMemoryPerWatcherIsSmall(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped with -short: tests a size, and is slow under the race detector")
	}
	const watchers, each = 100_000, 1 << 10 // a million watchers, the maximum, then use 1 GB
	cfg, _ := testConfig(t)
	s := open(t, cfg)
	w, err := pb.NewWatchClient(client(t, s)).Watch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	before := liveHeap()
	go func() {
		for i := range watchers {
			create := &pb.WatchCreateRequest{Key: binary.BigEndian.AppendUint32([]byte("key"), uint32(i))}
			if w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}) != nil {
				return // the receiver reports the error
			}
		}
	}()
	for range watchers {
		if r, err := w.Recv(); err != nil || !r.Created || r.Canceled {
			t.Fatalf("%v, %v", r, err)
		}
	}
	if grown := liveHeap() - before; grown > watchers*each {
		t.Errorf("%d watchers take %d bytes", watchers, grown)
	}
	if _, err := pb.NewKVClient(client(t, s)).Put(t.Context(), &pb.PutRequest{Key: []byte("k")}); err != nil {
		t.Errorf("another client: %v", err)
	}
}

// liveHeap returns the heap size after garbage collection.
func liveHeap() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
