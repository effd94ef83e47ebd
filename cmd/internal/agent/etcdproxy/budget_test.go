package etcdproxy

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// testBudget is small enough that a few stalled clients fill it.
const testBudget = 3 << 20

func newTightRig(t *testing.T) *rig {
	r := newRig(t)
	r.stop()
	r.cfg.Budget, r.cfg.Metrics = budget.New(testBudget), nil
	r.start()
	return r
}

func (r *rig) awaitEmptyBudget() {
	r.Helper()
	r.await("the budget is empty", func() bool { return r.cfg.Budget.Stats().Used+r.cfg.Budget.Inbound().Stats().Used == 0 })
}

// fillBudget exhausts the budget for unauthenticated clients.
func (r *rig) fillBudget() (release func()) {
	account := budget.Account("", r.addr)
	a, b := r.cfg.Budget.Open(account, nil), r.cfg.Budget.Open(account, nil)
	a.Charge(testBudget)
	b.Charge(testBudget)
	return func() {
		a.Close()
		b.Close()
	}
}

func rangeOp(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte(key)}}}
}

func putOp(key string, prevKV bool) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), PrevKv: prevKV}}}
}

func TestEffectsOfTransactions(t *testing.T) {
	nested := func(op *pb.RequestOp) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Failure: []*pb.RequestOp{op}}}}
	}
	deletion := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{PrevKv: true}}}
	for _, c := range []struct {
		ops  []*pb.RequestOp
		want effects
	}{
		{nil, effects{}},
		{[]*pb.RequestOp{nested(rangeOp("a"))}, effects{returnsValues: true}},
		{[]*pb.RequestOp{putOp("a", false)}, effects{writes: true}},
		{[]*pb.RequestOp{putOp("a", true)}, effects{true, true}},
		{[]*pb.RequestOp{deletion}, effects{true, true}},
		{[]*pb.RequestOp{rangeOp("a"), nested(putOp("a", false))}, effects{true, true}},
	} {
		request := raw(must.Get(proto.Marshal(&pb.TxnRequest{Success: c.ops})))
		if got := effectsOf(pb.KV_Txn_FullMethodName, &request); got != c.want {
			t.Errorf("%v: got %+v, want %+v", c.ops, got, c.want)
		}
	}
}

func TestConcurrentLargeRepliesArriveWholeAndWritesRunOnce(t *testing.T) {
	r := newTightRig(t)
	value := strings.Repeat("v", 600<<10)
	r.put("large", value)
	const clients = 16
	var wg sync.WaitGroup
	for range clients {
		wg.Go(func() {
			got, err := r.through.Range(r.ctx, &pb.RangeRequest{Key: []byte("large")})
			if err != nil || string(got.Kvs[0].Value) != value {
				t.Errorf("Range: %v", err)
			}
			txn, err := r.through.Txn(r.ctx, &pb.TxnRequest{Success: []*pb.RequestOp{putOp("count", false), rangeOp("large")}})
			if err != nil || string(txn.Responses[1].GetResponseRange().Kvs[0].Value) != value {
				t.Errorf("Txn: %v", err)
			}
		})
	}
	wg.Wait()
	if got := must.Get(r.direct.Range(r.ctx, &pb.RangeRequest{Key: []byte("count")})).Kvs[0].Version; got != clients {
		t.Errorf("%d transactions wrote %d times", clients, got)
	}
	r.awaitEmptyBudget()
}

func TestStalledReadersDoNotHarmAnotherUser(t *testing.T) {
	r := newTightRig(t)
	r.enableUsers()
	r.put("app/eve/large", strings.Repeat("v", 600<<10))
	request := &pb.RangeRequest{Key: []byte("app/eve/large")}
	eve, leave := context.WithCancel(r.as("eve"))
	defer leave()
	for range 40 { // eve's stalled calls share the connection that alice uses below
		s := must.Get(r.through.conn.NewStream(eve, &grpc.StreamDesc{}, pb.KV_Range_FullMethodName))
		r.wantError("sending", s.SendMsg(request), nil)
	}
	r.await("eve's readers wait", func() bool { return r.cfg.Budget.Stats().Waiting > 0 })
	_, err := r.through.Range(eve, &pb.RangeRequest{Key: []byte("app/eve/small")})
	r.wantError("eve's small read", err, nil)
	_, err = r.through.Range(r.as("alice"), request)
	r.wantError("alice's large read", err, nil)
	r.await("a stalled reader is cut off", func() bool { return r.cfg.Budget.Stats().Reclaimed > 0 })
	if s := r.cfg.Budget.Stats(); s.Used > 2*s.Limit {
		t.Errorf("%d bytes are held, with a budget of %d", s.Used, s.Limit)
	}
	leave()
	r.awaitEmptyBudget()
}

func TestPausedWatchReleasesStreamAndMissesNoEvents(t *testing.T) {
	r := newTightRig(t)
	const events = 12
	var first int64
	for i := range events {
		rev := r.put(fmt.Sprint("k", i), strings.Repeat("v", 100<<10))
		if i == 0 {
			first = rev
		}
	}
	ctx, leave := context.WithCancel(r.ctx)
	defer leave()
	w := must.Get(r.through.Watch(ctx))
	r.wantError("sending", w.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), StartRevision: first})), nil)
	must.Get(w.Recv())
	last := first + events - 1
	r.await("the proxy closes its watch", func() bool {
		if last < first+3*events {
			last = r.put("k", strings.Repeat("v", 10<<10))
		}
		return r.proxy.Status().ClusterWatches == 0
	})
	for next := first; next <= last; {
		for _, e := range must.Get(w.Recv()).Events {
			if e.Kv.ModRevision != next {
				t.Fatalf("got revision %d, want %d", e.Kv.ModRevision, next)
			}
			next++
		}
	}
	leave()
	r.awaitEmptyBudget()
}

func TestWatchesMissNothingWhenTheirFeedsLackMemory(t *testing.T) {
	r := newRig(t)
	// Give only the upstream watches a small budget, so that no client stream is reset.
	r.proxy.watches.budget = budget.New(2 * testBudget)
	r.compare(r.play(rand.New(rand.NewPCG(0, 1))))
}

func TestALargeEventWaitsForMemoryAndReachesAllDistinctWatches(t *testing.T) {
	r := newTightRig(t)
	var watches []pb.Watch_WatchClient
	for i := range 20 {
		w := must.Get(r.through.Watch(r.ctx))
		r.wantError("sending", w.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: fmt.Append(nil, "k", i)})), nil)
		must.Get(w.Recv())
		watches = append(watches, w)
	}
	r.put("other", "")
	// The compaction must not cancel the idle watches.
	must.Get(r.direct.Compact(r.ctx, &pb.CompactionRequest{Revision: r.put("other", "")}))
	release := r.fillBudget()
	value := strings.Repeat("v", 300<<10)
	revisions := []int64{r.put("k", value), r.put("k", value)}
	r.await("the feeds give up", func() bool { return r.proxy.Status().ClusterWatches == 0 })
	if s := r.cfg.Budget.Stats(); s.Used > s.Limit {
		t.Errorf("events were received without reserving memory: %+v", s)
	}
	release()
	var wg sync.WaitGroup
	for _, w := range watches {
		wg.Go(func() {
			for missing := revisions; len(missing) > 0; {
				got, err := w.Recv()
				if err != nil || len(got.Events) == 0 || got.Events[0].Kv.ModRevision != missing[0] {
					t.Errorf("waiting for revision %d: %v, %q", missing[0], err, got.GetCancelReason())
					return
				}
				missing = missing[len(got.Events):]
			}
		})
	}
	wg.Wait()
}

func TestAWriteThatIsRefusedForMemoryHasAKnownOutcome(t *testing.T) {
	r := newTightRig(t)
	client := must.Get(sdk.Open(r.ctx, sdk.Config{Endpoints: []string{r.addr}}))
	defer func() { must.Do(t, client.Close()) }()

	// A request is refused at once if there is no memory, and too many others wait for it.
	account := budget.Account("", r.addr)
	for range 2 {
		hold := r.cfg.Budget.Inbound().Open(account, nil)
		hold.Charge(1 << 30)
		t.Cleanup(hold.Close)
	}
	var waiting sync.WaitGroup
	waiting.Add(waitingRequests)
	for range waitingRequests {
		go func() {
			_ = r.proxy.receiver.Waitlist.Wait(t.Context(), account, func(ctx context.Context) error {
				waiting.Done()
				<-ctx.Done()
				return nil
			})
		}()
	}
	waiting.Wait()

	value := make([]byte, 100<<10)
	_, putErr := client.Put(r.ctx, "k", value)
	_, txnErr := client.Txn(r.ctx, sdk.Txn{Then: []sdk.Op{sdk.OpPut("k", value)}})
	for _, err := range []error{putErr, txnErr} {
		if !errors.Is(err, sdk.ErrTooManyRequests) || errors.Is(err, sdk.ErrUnknownOutcome) {
			t.Errorf("got %v, want only ErrTooManyRequests", err)
		}
	}
	if must.Get(r.direct.Range(r.ctx, &pb.RangeRequest{Key: []byte("k")})).Count != 0 {
		t.Error("a refused write was executed")
	}
}

func TestAWriteWithALargeReplyWaitsForMemoryBeforeItIsExecuted(t *testing.T) {
	r := newTightRig(t)
	value := strings.Repeat("v", 100<<10)
	for name, write := range map[string]func() (proto.Message, error){
		"Put": func() (proto.Message, error) {
			return r.through.Put(r.ctx, &pb.PutRequest{Key: []byte("k"), PrevKv: true})
		},
		"DeleteRange": func() (proto.Message, error) {
			return r.through.DeleteRange(r.ctx, &pb.DeleteRangeRequest{Key: []byte("k"), PrevKv: true})
		},
		"Txn": func() (proto.Message, error) {
			return r.through.Txn(r.ctx, &pb.TxnRequest{Success: []*pb.RequestOp{putOp("other", false), rangeOp("k")}})
		},
	} {
		before := r.put("k", value)
		wantWrites := func(want int64) {
			got := must.Get(r.direct.Range(r.ctx, &pb.RangeRequest{Key: []byte("k")})).Header.Revision - before
			if got != want {
				t.Errorf("%s has written %d times, want %d", name, got, want)
			}
		}
		release := r.fillBudget()
		var writing sync.WaitGroup
		writing.Go(func() {
			if reply, err := write(); err != nil || proto.Size(reply) < len(value) {
				t.Errorf("%s: got %d bytes and %v", name, proto.Size(reply), err)
			}
		})
		r.await("the write waits", func() bool { return r.cfg.Budget.Stats().Waiting > 0 })
		wantWrites(0)
		release()
		writing.Wait()
		wantWrites(1)
		r.awaitEmptyBudget()
	}
}
