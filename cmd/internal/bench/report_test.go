package bench

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/load/histogram"
)

func TestPutsEncodeAsPutRequests(t *testing.T) {
	p := puts{size: 8, keys: 1000, sequential: true, valueSize: 300}
	next := p.requests(1)(0)
	var b []byte
	for i := range 1001 {
		b = next(0, b[:0])
		var r pb.PutRequest
		if err := proto.Unmarshal(b, &r); err != nil {
			t.Fatal(err)
		}
		want := []string{"00000000", "00000001"}
		if i < 2 && string(r.Key) != want[i] || i == 1000 && string(r.Key) != want[0] || len(r.Value) != 300 {
			t.Errorf("put %d: key %q, value of %d bytes", i, r.Key, len(r.Value))
		}
	}
}

func TestRandomKeysRepeatWithTheirSeed(t *testing.T) {
	p := puts{size: 8, keys: 1000}
	first, again, other := p.requests(7)(3), p.requests(7)(3), p.requests(7)(4)
	same := 0
	for range 50 {
		a, b, c := string(first(0, nil)), string(again(0, nil)), string(other(0, nil))
		if a != b {
			t.Fatal("seed 7: two runs differ")
		}
		if a == c {
			same++
		}
	}
	if same > 10 {
		t.Errorf("connections choose the same keys: %d of 50", same)
	}
}

func TestRangesEncodeAsRangeRequests(t *testing.T) {
	for _, c := range []struct {
		r    *ranges
		args []string
		want *pb.RangeRequest
	}{
		{&ranges{consistency: "l"}, []string{"a"}, &pb.RangeRequest{Key: []byte("a")}},
		{&ranges{consistency: "s", limit: 5}, []string{"a", "b"}, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), Serializable: true, Limit: 5}},
		{&ranges{consistency: "l", prefix: true}, []string{"a\xff"}, &pb.RangeRequest{Key: []byte("a\xff"), RangeEnd: []byte("b")}},
		{&ranges{consistency: "l", fromKey: true, keysOnly: true}, []string{""}, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, KeysOnly: true}},
		{&ranges{consistency: "l", countOnly: true}, nil, &pb.RangeRequest{Key: []byte("0000"), CountOnly: true}},
	} {
		c.r.keyspace.size, c.r.keyspace.keys = 4, 1
		if err := c.r.resolve(c.args); err != nil {
			t.Fatal(err)
		}
		next, err := c.r.requests(1)
		if err != nil {
			t.Fatal(err)
		}
		var got pb.RangeRequest
		if err := proto.Unmarshal(next(0)(0, nil), &got); err != nil || !proto.Equal(&got, c.want) {
			t.Errorf("%v: %v (%v), want %v", c.args, &got, err, c.want)
		}
	}
}

func TestDeliveriesAreCountedAndTimed(t *testing.T) {
	f := &fanout{woken: make(chan struct{}, 1)}
	f.wanted.Store(2)
	var h histogram.Histogram
	event := &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte("k"), Value: []byte{0, 0, 0, 0, 0, 0, 0, 100, 'x'}, ModRevision: 7}}
	for _, r := range []*pb.WatchResponse{
		{Header: &pb.ResponseHeader{Revision: 3}, WatchId: 2, Created: true},
		{Header: &pb.ResponseHeader{Revision: 7}, WatchId: 2, Events: []*mvccpb.Event{event, event}},
	} {
		b, err := proto.Marshal(r)
		if err != nil {
			t.Fatal(err)
		}
		if err := f.receive(b, &h, 130); err != nil {
			t.Error(err)
		}
	}
	if f.created.Load() != 1 || f.delivered.Load() != 2 || h.Count() != 2 || h.Max() != 30 || len(f.woken) != 1 {
		t.Errorf("created %d, delivered %d, %d timed, at most %d", f.created.Load(), f.delivered.Load(), h.Count(), h.Max())
	}
	canceled, err := proto.Marshal(&pb.WatchResponse{Canceled: true})
	if err != nil {
		t.Fatal(err)
	}
	if err := f.receive(canceled, &h, 0); err == nil {
		t.Error("a canceled watch did not return an error")
	}
}

func FuzzReceiveTakesAnyBytes(f *testing.F) {
	f.Add([]byte{0x5a, 2, 0x12, 0}, []byte{0x18, 1})
	f.Fuzz(func(_ *testing.T, a, b []byte) {
		fan := &fanout{woken: make(chan struct{}, 1)}
		var h histogram.Histogram
		_ = fan.receive(a, &h, 0)
		_ = checkTTL(b)
	})
}

func TestKeepAliveWithoutTTLFails(t *testing.T) {
	for ttl, alive := range map[int64]bool{60: true, 0: false} {
		b, err := proto.Marshal(&pb.LeaseKeepAliveResponse{Header: &pb.ResponseHeader{Revision: 9}, ID: 5, TTL: ttl})
		if err != nil {
			t.Fatal(err)
		}
		if got := checkTTL(b) == nil; got != alive {
			t.Errorf("TTL %d: alive %v", ttl, got)
		}
	}
}
