package v3rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
)

// merged merges the parts of a streamed range, as clients do.
func merged(t *testing.T, kv pb.KVClient, r *pb.RangeRequest) (whole *pb.RangeResponse, parts, largest int, err error) {
	t.Helper()
	s, err := kv.RangeStream(t.Context(), r)
	if err != nil {
		return nil, 0, 0, err
	}
	for whole = new(pb.RangeResponse); ; parts++ {
		part, err := s.Recv()
		if errors.Is(err, io.EOF) {
			return whole, parts, largest, nil
		}
		if err != nil {
			return nil, 0, 0, err
		}
		if whole.Header != nil {
			t.Fatalf("%v: a part comes after the header", r)
		}
		largest = max(largest, proto.Size(part))
		proto.Merge(whole, part.RangeResponse)
	}
}

func TestStreamedRangeMatchesUnaryRange(t *testing.T) {
	conn, _ := serve(t, newFakeNode(t, machine.Config{}), nil)
	kv := pb.NewKVClient(conn)
	const keys, large = 2000, 100 << 10
	for i := range keys {
		size := 1000 + i%7
		if i%500 == 499 {
			size = large // the server does not copy values of this size
		}
		if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: fmt.Appendf(nil, "k%04d", i), Value: []byte(strings.Repeat("v", size))}); err != nil {
			t.Fatal(err)
		}
	}
	all := func(change func(*pb.RangeRequest)) *pb.RangeRequest {
		r := &pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l")}
		change(r)
		return r
	}
	for _, r := range []*pb.RangeRequest{
		all(func(*pb.RangeRequest) {}),
		all(func(r *pb.RangeRequest) { r.SortOrder = pb.RangeRequest_ASCEND }),
		all(func(r *pb.RangeRequest) { r.Limit = 700 }),
		all(func(r *pb.RangeRequest) { r.Limit = keys }),
		all(func(r *pb.RangeRequest) { r.Limit = keys + 1 }),
		all(func(r *pb.RangeRequest) { r.KeysOnly = true }),
		all(func(r *pb.RangeRequest) { r.CountOnly = true }),
		all(func(r *pb.RangeRequest) { r.Revision = 1000 }),
		all(func(r *pb.RangeRequest) { r.Revision, r.Limit = 1000, 10 }),
		all(func(r *pb.RangeRequest) { r.Key = []byte("kz") }),
		{Key: []byte("k0007")},
		{Key: []byte("k0007"), Limit: 1},
	} {
		want, err := kv.Range(t.Context(), r)
		if err != nil {
			t.Fatal(err)
		}
		got, parts, largest, err := merged(t, kv, r)
		if err != nil || !proto.Equal(got, want) {
			t.Errorf("%v: %d keys, more %t, count %d, %v; want %d, %t, %d", r, len(got.GetKvs()), got.GetMore(), got.GetCount(), err, len(want.Kvs), want.More, want.Count)
		}
		if size := proto.Size(want); largest > streamedPart+large+1000 || parts < size/(streamedPart+large+1000) {
			t.Errorf("%v: %d parts for %d bytes, the largest of %d", r, parts, size, largest)
		}
	}
}

func TestStreamedRangeRejectsSameRequestsAsEtcd(t *testing.T) {
	conn, _ := serve(t, newFakeNode(t, machine.Config{}), nil)
	for _, c := range []struct {
		r    *pb.RangeRequest
		want codes.Code
	}{
		{&pb.RangeRequest{}, codes.InvalidArgument},
		{&pb.RangeRequest{Key: []byte("k"), SortOrder: 7}, codes.InvalidArgument},
		{&pb.RangeRequest{Key: []byte("k"), Revision: 99}, codes.OutOfRange},
		{&pb.RangeRequest{Key: []byte("k"), SortOrder: pb.RangeRequest_DESCEND}, codes.Unimplemented},
		{&pb.RangeRequest{Key: []byte("k"), SortTarget: pb.RangeRequest_MOD, SortOrder: pb.RangeRequest_ASCEND}, codes.Unimplemented},
		{&pb.RangeRequest{Key: []byte("k"), MinModRevision: 1}, codes.Unimplemented},
	} {
		if _, _, _, err := merged(t, pb.NewKVClient(conn), c.r); status.Code(err) != c.want {
			t.Errorf("%v: %v, want %v", c.r, err, c.want)
		}
	}
}

// Unread data must not accumulate in the server, whether the range over all keys is unary or
// streamed.
func TestAReaderThatStopsHoldsLittleMemory(t *testing.T) {
	n := newFakeNode(t, machine.Config{})
	// The clients run in this process and count towards its memory, so limit how much they buffer.
	conn, _ := serve(t, n, nil, grpc.WithInitialWindowSize(64<<10), grpc.WithInitialConnWindowSize(4<<20))
	const total, readers = 4 << 20, 10
	for kind, size := range map[string]int{"large": 4 << 10, "small": 500} {
		value := []byte(strings.Repeat("v", size))
		for i := range total / size {
			if _, err := n.Propose(t.Context(), machine.Put, mustMarshal(t, &pb.PutRequest{Key: fmt.Appendf(nil, "%s%05d", kind, i), Value: value}), "", 0); err != nil {
				t.Fatal(err)
			}
		}
	}
	held := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	for _, c := range []struct{ method, kind string }{{"Range", "large"}, {"RangeStream", "large"}, {"RangeStream", "small"}} {
		before := held()
		var streams []grpc.ClientStream
		ctx, cancel := context.WithCancel(t.Context())
		for range readers {
			s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/etcdserverpb.KV/"+c.method)
			if err == nil {
				err = errors.Join(s.SendMsg(&pb.RangeRequest{Key: []byte(c.kind), RangeEnd: []byte(c.kind + "a")}), s.CloseSend())
			}
			if err == nil {
				_, err = s.Header() // arrives with the first part of the response
			}
			if err != nil {
				t.Fatal(err)
			}
			streams = append(streams, s)
		}
		// Wait until memory use stops growing, which means that the server has stopped sending.
		last, now := 0, held()
		for last < now-total/20 {
			last, now = now, held()
		}
		if more := now - before; more > readers<<20 {
			t.Errorf("%v: %d stalled readers hold %d MB more", c, readers, more>>20)
		}
		cancel()
		for _, s := range streams {
			for s.RecvMsg(new(pb.RangeResponse)) == nil { // drain the stream
			}
		}
	}
}
