package machine

import (
	"fmt"
	"runtime"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// Deleting keys is the remedy for a full store, so it must fit beside one.
func TestALargeDeletionAllocatesItsEventsOnce(t *testing.T) {
	const keys = 50_000
	m, err := New(Config{})
	if err != nil {
		t.Fatal(err)
	}
	apply := func(kind Kind, request proto.Message) {
		body, err := proto.Marshal(request)
		if err == nil {
			err = m.Apply(1, 1, (&Command{Kind: kind, ID: 1, Member: 1, Body: body}).AppendTo(nil), false).Err
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for i := range keys {
		apply(Put, &pb.PutRequest{Key: fmt.Append(nil, "k", i)})
	}
	m.TakeEvents()

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	apply(Put, &pb.PutRequest{Key: []byte("a")})
	apply(DeleteRange, &pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l")})
	apply(Put, &pb.PutRequest{Key: []byte("z")})
	runtime.ReadMemStats(&after)

	if perKey := (after.TotalAlloc - before.TotalAlloc) / keys; perKey > 200 {
		t.Errorf("the deletion allocated %d bytes for each key", perKey)
	}
	if e := m.TakeEvents(); len(e) != keys+2 || string(e[0].KV.Key()) != "a" || string(e[keys+1].KV.Key()) != "z" {
		t.Error("the events are incomplete or out of order")
	}
}
