package etcdproxy

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

var histories = flag.Int("histories", 4, "how many random histories of watches to play")

// recorder is a client's watch stream. It checks each response as it arrives and records the
// events.
type recorder struct {
	pb.Watch_WatchClient
	reading sync.Mutex // held by the test while the client is stalled
	stalled bool

	mu           sync.Mutex
	watches      []*recorded // indexed by watch ID - 1
	progressRevs []int64     // the store's revision just before each unanswered progress request
	newest       int64       // the last revision with an event
}

type recorded struct {
	request           *pb.WatchCreateRequest
	before            int64 // the store's revision before the request
	start, through    int64 // the proxy claims to have sent all events between these revisions
	created, canceled bool
	events            []*mvccpb.Event
}

func (c *recorder) run(t *testing.T) {
	for {
		got, err := c.Recv()
		if err != nil {
			if t.Context().Err() == nil {
				t.Error(err)
			}
			return
		}
		c.reading.Lock()
		if problem := c.record(got); problem != "" {
			t.Errorf("watch %d at revision %d: %s", got.WatchId, got.Header.Revision, problem)
		}
		c.reading.Unlock()
	}
}

func (c *recorder) record(got *pb.WatchResponse) (problem string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	rev := got.Header.Revision
	if got.WatchId == noWatch {
		if rev < c.progressRevs[0] || rev < c.newest {
			problem = "the progress is older than its request, or than an event"
		}
		c.progressRevs = c.progressRevs[1:]
		for _, w := range c.watches {
			if w.created && !w.canceled {
				w.through = rev
			}
		}
		return problem
	}
	switch w := c.watches[got.WatchId-1]; {
	case w.canceled || w.created == got.Created:
		return "a response outside the watch's life"
	case got.Created:
		if w.created, w.start = true, w.request.StartRevision; w.start == 0 {
			w.start = rev + 1
		}
		if rev < w.before {
			return "created in the past"
		}
	case got.Canceled:
		w.canceled = true
	case got.Events[0].Kv.ModRevision <= w.through:
		return "an event of a revision that was complete"
	default:
		w.events, w.through = append(w.events, got.Events...), got.Events[len(got.Events)-1].Kv.ModRevision
		c.newest = max(c.newest, w.through)
	}
	return ""
}

func (c *recorder) create(rng *rand.Rand, rev int64) {
	request := &pb.WatchCreateRequest{Key: []byte("k0"), RangeEnd: []byte([]string{"", "k3", "l", "l"}[rng.IntN(4)])}
	switch rng.IntN(8) {
	case 0:
		request.PrevKv = true
	case 1:
		request.Filters = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_FilterType(rng.IntN(2))}
	}
	if rng.IntN(2) == 0 {
		request.StartRevision = max(1, rev-rng.Int64N(40))
	}
	c.mu.Lock()
	c.watches = append(c.watches, &recorded{request: request, before: rev})
	request.WatchId = int64(len(c.watches))
	c.mu.Unlock()
	c.Send(createRequest(request))
}

func (c *recorder) requestProgress(rev int64) {
	c.mu.Lock()
	c.progressRevs = append(c.progressRevs, rev)
	c.mu.Unlock()
	c.Send(progressRequest)
}

func (c *recorder) stall(on bool) {
	if on && !c.stalled {
		c.reading.Lock()
	} else if !on && c.stalled {
		c.reading.Unlock()
	}
	c.stalled = on
}

func randomWrite(rng *rand.Rand) *pb.TxnRequest {
	txn := new(pb.TxnRequest)
	for _, i := range rng.Perm(6)[:1+rng.IntN(3)] {
		key, value := []byte([]string{"k0", "k1", "k2", "k3", "x", "y"}[i]), fmt.Sprint(rng.Int())
		if rng.IntN(12) == 0 {
			value += strings.Repeat(".", 100<<10)
		}
		op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: []byte(value)}}}
		if rng.IntN(4) == 0 {
			op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}
		}
		txn.Success = append(txn.Success, op)
	}
	return txn
}

// Clients create and cancel watches, request progress and stall, while keys change and the link to
// the member breaks.
func TestMergedWatchesEqualDirectOnesInRandomHistories(t *testing.T) {
	slot.Parallel(t)
	for seed := range *histories {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			r, rng := newRig(t), rand.New(rand.NewPCG(uint64(seed), 1))
			r.compare(r.play(rng))
		})
	}
}

func (r *rig) play(rng *rand.Rand) (clients []*recorder) {
	rev := r.put("k0", "")
	for range 4 {
		c := &recorder{Watch_WatchClient: must.Get(r.through.Watch(r.ctx))}
		c.create(rng, rev) // this watch is never canceled, so progress requests always get a reply
		clients = append(clients, c)
		go c.run(r.T)
	}
	for range 500 {
		switch c, n := clients[rng.IntN(len(clients))], rng.IntN(200); {
		case n < 14:
			c.create(rng, rev)
		case n < 20:
			c.Send(cancelRequest(2 + rng.Int64N(int64(len(c.watches)))))
		case n < 40:
			c.requestProgress(rev)
		case n < 44:
			c.stall(!c.stalled)
		case n < 45:
			r.dropLink()
		default:
			rev = must.Get(r.direct.Txn(r.ctx, randomWrite(rng))).Header.Revision
		}
	}
	for _, c := range clients {
		c.stall(false)
		c.requestProgress(rev)
		r.await("all progress requests are answered", func() bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			return len(c.progressRevs) == 0 || r.Failed()
		})
	}
	return clients
}

func (r *rig) compare(clients []*recorder) {
	direct, live := map[string][]*mvccpb.Event{}, map[string]bool{}
	for _, c := range clients {
		for _, w := range c.watches {
			whole := proto.CloneOf(w.request)
			whole.WatchId, whole.StartRevision = 0, 1
			kind := whole.String()
			if direct[kind] == nil {
				direct[kind] = r.watchDirectly(whole)
			}
			want := slices.DeleteFunc(slices.Clone(direct[kind]), func(e *mvccpb.Event) bool {
				return e.Kv.ModRevision < w.start || w.canceled && e.Kv.ModRevision > w.through
			})
			if !slices.EqualFunc(w.events, want, func(a, b *mvccpb.Event) bool { return proto.Equal(a, b) }) {
				r.Fatalf("watch %v from revision %d: its %d events differ from the member's %d", w.request, w.start, len(w.events), len(want))
			}
			if !w.canceled {
				live[kind] = true
			}
		}
	}
	r.awaitMemberWatches(len(live))
}

func (r *rig) watchDirectly(request *pb.WatchCreateRequest) (events []*mvccpb.Event) {
	s := must.Get(r.direct.Watch(r.ctx))
	s.Send(createRequest(request))
	for got := must.Get(s.Recv()); !got.Canceled; got = must.Get(s.Recv()) {
		events = append(events, got.Events...)
		if got.WatchId == noWatch {
			s.Send(cancelRequest(0))
		} else {
			s.Send(progressRequest)
		}
	}
	return events
}
