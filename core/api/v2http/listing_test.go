package v2http

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
)

// scatter encodes m in buffers of the given size.
func scatter(t *testing.T, m proto.Message, size int) pbwire.Scattered {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return pbwire.Scatter(slices.Collect(slices.Chunk(b, size))...)
}

func TestListingHasTheBytesOfTheWholeTree(t *testing.T) {
	names := []string{"a", "a-b", "a.b", "a0", "a\x00", "b", "_hidden", "<é>", "", ".", "\xff"}
	now := time.Now()
	for seed := range uint64(500) {
		rng := rand.New(rand.NewPCG(seed, 0))
		p, recursive := []string{"/", "/top", "/_top"}[rng.IntN(3)], rng.IntN(3) > 0
		keys := map[string]bool{}
		for range rng.IntN(80) {
			var segments []string
			for range rng.IntN(4) {
				segments = append(segments, names[rng.IntN(len(names))])
			}
			keys[dirKey(p)+strings.Join(segments, "/")] = true
		}
		var kvs []*mvccpb.KeyValue
		for _, key := range slices.Sorted(maps.Keys(keys)) {
			kvs = append(kvs, &mvccpb.KeyValue{
				Key: []byte(key), Value: bytes.Repeat([]byte(names[rng.IntN(len(names))]), rng.IntN(400)),
				CreateRevision: 1 + rng.Int64N(500), ModRevision: 500 + rng.Int64N(500),
				Lease: rng.Int64N(2) * newLease(now, 1+rng.Uint64N(100)),
			})
		}

		var got, want bytes.Buffer
		below := scatter(t, &pb.RangeResponse{Kvs: kvs, Count: 1}, 1+rng.IntN(500))
		l, err := newListing(p, []pbwire.Scattered{below}, recursive, now)
		if err == nil {
			err = l.writeEvent(&got)
		}
		err = cmp.Or(err, json.NewEncoder(&want).Encode(Event{Action: "get", Node: dirNode(p, kvs, recursive, now)}))
		if err != nil || got.String() != want.String() {
			t.Fatalf("seed %d: error %v\n got %s\nwant %s", seed, err, &got, &want)
		}
	}
}

func liveHeap() int {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

type writerFunc func([]byte)

func (f writerFunc) Write(b []byte) (int, error) {
	f(b)
	return len(b), nil
}

func TestLargeRepliesAreDecodedOneKeyAtATime(t *testing.T) {
	const keys, bytesPerKey = 20000, 64 // a decoded key takes about 200 bytes
	var read pb.RangeResponse
	var watch pb.WatchResponse
	for i := range keys {
		kv := &mvccpb.KeyValue{Key: fmt.Appendf(nil, "/d/%05d", i), Value: []byte("v"), CreateRevision: 1}
		read.Kvs, watch.Events = append(read.Kvs, kv), append(watch.Events, &mvccpb.Event{Kv: kv})
	}
	below, large := scatter(t, &read, 16<<10), &grpcbudget.Undecoded{Reply: scatter(t, &watch, 16<<10)}
	before := liveHeap()
	check := func(what string) {
		if held := liveHeap() - before; held > keys*bytesPerKey {
			t.Fatalf("%s holds %d bytes for %d keys", what, held, keys)
		}
	}

	l, err := newListing("/d", []pbwire.Scattered{below}, true, time.Now())
	if err == nil {
		err = l.writeEvent(writerFunc(func([]byte) { check("a listing") }))
	}
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for e, err := range takeEvents(new(pb.WatchResponse), large) {
		if err != nil || !proto.Equal(e, watch.Events[n]) {
			t.Fatalf("event %d: got %v (%v), want %v", n, e, err, watch.Events[n])
		}
		if n++; n == keys/2 {
			check("a watch")
		}
	}
	if n != keys || large.Reply.Len() > 0 {
		t.Errorf("got %d events and kept %d bytes, want %d and 0", n, large.Reply.Len(), keys)
	}
	runtime.KeepAlive(&read)
}

// dirNode is the model of a listing. It builds the whole tree of the directory at path p from the
// v3 keys, which are sorted and begin with dirKey(p). It skips keys that are not valid v2 paths. If
// a path is both a value and a directory, the directory is shown.
func dirNode(p string, below []*mvccpb.KeyValue, recursive bool, now time.Time) *Node {
	root := &Node{Key: p, Dir: true}
	nodes, explicit := map[string]*Node{p: root}, map[*Node]bool{}
	for _, kv := range below {
		at, dir, ok := pathOf(kv.Key)
		if !ok {
			continue
		}
		if !dir {
			at = path.Dir(at)
		}
		d := makeDirs(nodes, explicit, at, p, kv)
		if dir { // the directory's marker key, which sorts before its other keys
			explicit[d], d.Modified = true, kv.ModRevision
			d.setExpiration(kv.Lease, now)
			continue
		}
		n := fileNode(kv, now)
		nodes[n.Key] = n
		d.Nodes = append(d.Nodes, n)
	}
	if p == "/" {
		root.Key, root.Modified, root.Created = "", 0, 0
	}
	prune(root, recursive)
	return root
}

// makeDirs returns the node of the directory whose path is the argument "at". It creates that node
// and any missing ancestors, up to the directory "top". A directory's created index is that of its
// oldest key.
func makeDirs(nodes map[string]*Node, explicit map[*Node]bool, at, top string, kv *mvccpb.KeyValue) *Node {
	d := nodes[at]
	var parent *Node
	if at != top {
		parent = makeDirs(nodes, explicit, path.Dir(at), top, kv)
	}
	switch {
	case d == nil:
		d = &Node{Key: at, Dir: true}
		nodes[at] = d
		parent.Nodes = append(parent.Nodes, d)
	case !d.Dir:
		*d = Node{Key: at, Dir: true}
	}
	if d.Created == 0 || kv.CreateRevision < d.Created {
		d.Created = kv.CreateRevision
		if !explicit[d] {
			d.Modified = d.Created
		}
	}
	return d
}

// prune sorts the children of n and removes the hidden ones. Unless recursive is set, it also
// removes all grandchildren.
func prune(n *Node, recursive bool) {
	n.Nodes = slices.DeleteFunc(n.Nodes, func(c *Node) bool { return strings.HasPrefix(path.Base(c.Key), "_") })
	slices.SortFunc(n.Nodes, func(a, b *Node) int { return cmp.Compare(a.Key, b.Key) })
	for _, c := range n.Nodes {
		if recursive {
			prune(c, true)
		} else {
			c.Nodes = nil
		}
	}
}
