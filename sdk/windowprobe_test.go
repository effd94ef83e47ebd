package sdk

import (
	"bytes"
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// A tappedConn passes each write to a function first.
type tappedConn struct {
	net.Conn
	tap func([]byte)
}

func (c tappedConn) Write(p []byte) (int, error) {
	c.tap(p)
	if c.Conn == nil {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// countProbes receives n events of the given size one at a time, and returns the number of probes that
// the client sent.
func countProbes(t *testing.T, n, size int) int {
	send := make(chan int64)
	m := scripted(1, func(_ *pb.WatchCreateRequest, s pb.Watch_WatchServer) error {
		for rev := range send {
			r := events(rev)
			r.Events[0].Kv.Value = make([]byte, size)
			if err := s.Send(r); err != nil {
				return err
			}
		}
		return nil
	})
	m.start()
	defer m.stop()
	defer close(send)

	var probes atomic.Int64
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := m.dialAny(ctx, addr)
		return tappedConn{conn, func(p []byte) { probes.Add(int64(bytes.Count(p, []byte(probePingHeader)))) }}, err
	}
	c, err := Open(t.Context(), Config{Endpoints: []string{"m:1"}, Dial: dial})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	received := 0
	go func() { send <- 2 }()
	for b, err := range c.Watch(t.Context(), "k") {
		if err != nil {
			t.Fatal(err)
		}
		if received += len(b.Events); received == n {
			break
		}
		if len(b.Events) > 0 {
			synctest.Wait()
			send <- int64(2 + received)
		}
	}
	return int(probes.Load())
}

// This test also fails if gRPC changes the form of its probes.
func TestOnlyHeavyTrafficIsProbedOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// These events fill the window several times.
		if got := countProbes(t, 1000, 256); got < 5 || got > 50 {
			t.Errorf("1000 small events caused %d probes, want 5 to 50", got)
		}
		if got := countProbes(t, 50, 8<<10); got < 40 {
			t.Errorf("50 large events caused %d probes, want about one each", got)
		}
	})
}

func TestOnlyWholeProbesAreDelayed(t *testing.T) {
	const (
		update    = probeUpdateHeader + "\x00\x00\x01\x00"
		probe     = update + probePingHeader + probePingData
		keepalive = update + probePingHeader + "\x00\x00\x00\x00\x00\x00\x00\x00"
		data      = "\x00\x00\x1e\x00\x00\x00\x00\x00\x01" // the header of a frame with 30 bytes
	)
	for _, test := range []struct {
		name         string
		writes, want []string // want is nil if the writes pass unchanged
	}{
		{"a probe", []string{probe, data + probe, update}, []string{data + probe, probe, update}},
		{"a keepalive ping", []string{keepalive}, nil},
		{"a value that looks like a probe", []string{data, probe}, nil},
		{"the same after a split header", []string{data[:2], data[2:], probe}, nil},
		{
			"a probe after a split header",
			[]string{data[:4], data[4:] + probe, probe},
			[]string{data[:4], data[4:] + probe},
		},
		{"a value that looks like an update", []string{probe, data, probe}, []string{data, probe}},
	} {
		var got []string
		conn := delayProbes(tappedConn{tap: func(p []byte) { got = append(got, string(p)) }})
		conn.Write(make([]byte, prefaceSize))
		for _, w := range test.writes {
			conn.Write([]byte(w))
		}
		if test.want == nil {
			test.want = test.writes
		}
		if !slices.Equal(got[1:], test.want) {
			t.Errorf("%s: wrote %q, want %q", test.name, got[1:], test.want)
		}
	}
}
