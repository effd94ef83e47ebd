package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func openDispatch(t *testing.T, c *sdk.Client, prefix string) (musterpb.Queue_DispatchClient, error) {
	t.Helper()
	s := harness.Must[musterpb.Queue_DispatchClient](t)(
		musterpb.NewQueueClient(c.Conn()).Dispatch(harness.Within(t, harness.WaitTimeout)))
	_ = s.Send(wrapperspb.Bytes([]byte(prefix))) // Recv reports a failure
	_, err := s.Recv()
	return s, err
}

// dispatchPut puts an item whose ID is the digit seq, and reports whether that was executed.
// The request is spelled out as release 0.6.0 encodes it.
func dispatchPut(s musterpb.Queue_DispatchClient, seq byte) bool {
	request := fmt.Appendf(nil, "%c\x01\x00\x00\x00\x01%[1]d\x00\x0a1 0 1 \"\" v", seq)
	_ = s.Send(wrapperspb.Bytes(request)) // Recv reports a failure
	reply, err := s.Recv()
	return err == nil && reply.Value[1] == 1
}

func TestARelayedQueueHasOnlyItsCallersRights(t *testing.T) {
	slot.Parallel(t)
	c, h := harness.StartShop(t)
	local := harness.SDKClient(t, nil, h.Etcd)
	if _, err := openDispatch(t, local, "shop/q/"); err == nil {
		t.Error("an anonymous caller opened a stream without local roles")
	}

	c.Run(t, "host-group grant shop --local-role shop", "user add ann:secret", "user grant-role ann shop",
		"user add bob:secret", "user grant-role bob shop")
	awaitCalls(t, true, writes(h, "shop"))
	ann, bob := harness.OpenWatchClient(t, h.Etcd, "ann", "secret"), harness.OpenWatchClient(t, h.Etcd, "bob", "secret")

	for i, step := range []struct {
		client                   *sdk.Client
		user, revocation, repair string
		trailer                  string
	}{
		{client: ann, user: "ann", revocation: "user revoke-role ann shop"},
		// The member has accepted two requests, and did not execute the second.
		{client: bob, user: "bob", revocation: "user delete bob", trailer: "\x02\x02"},
		{
			client: local, user: "local:h1",
			revocation: "host-group withdraw shop --local-role shop", repair: "host-group grant shop --local-role shop",
		},
		{client: local, user: "local:h1", revocation: "node revoke h1"},
	} {
		if _, err := openDispatch(t, step.client, "conf/q/"); !errors.Is(err, sdk.ErrPermissionDenied) {
			t.Errorf("%s, on a queue that only the agent may read: got %v, want a denial", step.user, err)
		}

		prefix := fmt.Sprintf("shop/q%d/", i)
		s := harness.Must[musterpb.Queue_DispatchClient](t)(openDispatch(t, step.client, prefix))
		if !dispatchPut(s, 1) {
			t.Fatalf("%s cannot put an item", step.user)
		}
		harness.WantText(t, c.Ctl(t, "explain", "key", prefix+"items/1"), "by "+step.user)

		c.Run(t, step.revocation)
		if dispatchPut(s, 2) || c.Ctl(t, "get", prefix+"items/2") != "" {
			t.Fatalf("an item was put after %q", step.revocation)
		}
		if step.trailer != "" {
			if got := s.Trailer()["muster-declined-bin"]; len(got) != 1 || got[0] != step.trailer {
				t.Errorf("after %q: got the trailer %q, want %q", step.revocation, got, step.trailer)
			}
		}
		if step.repair != "" {
			c.Run(t, step.repair)
			awaitCalls(t, true, writes(h, "shop"))
		}
	}
}

// A queueLedger records the items that pass through the queue shop/jobs.
type queueLedger struct {
	last         atomic.Int64
	backlog      atomic.Int64 // the acknowledged puts, less the handled values
	put, handled sync.Map     // the IDs of items, by value
}

// produce keeps the backlog small, because on a busy machine puts outpace the workers.
func (l *queueLedger) produce(ctx context.Context, q *queue.Queue) {
	for retry.Sleep(ctx, 5*time.Millisecond) {
		if l.backlog.Load() > 100 {
			continue
		}
		value := fmt.Sprint(l.last.Add(1))
		if ids, err := q.Put(ctx, queue.Message{Value: []byte(value)}); err == nil {
			l.put.Store(value, ids[0])
			l.backlog.Add(1)
		}
	}
}

func (l *queueLedger) consume(ctx context.Context, t *testing.T, q *queue.Queue) {
	err := queue.Work(ctx, q, 8, func(_ context.Context, item *queue.Item) error {
		if id, seen := l.handled.LoadOrStore(string(item.Value), item.ID); !seen {
			l.backlog.Add(-1)
		} else if id != item.ID {
			t.Errorf("the value %s was put twice, as %s and %s", item.Value, id, item.ID)
		}
		return nil
	}, queue.WithErrorHandler(func(err error) { t.Log(err) }))
	if err != nil {
		t.Error(err)
	}
}

// awaitDispatch waits for traffic on dispatch streams, and returns the index of their member.
func awaitDispatch(t *testing.T, metricsAddrs []string) (member int) {
	t.Helper()
	count := func(i int) float64 { return harness.RequestsByMethod(t, metricsAddrs[i:i+1])["Dispatch"] }
	var before []float64
	for i := range metricsAddrs {
		before = append(before, count(i))
	}

	// Rendering the metrics is costly, and quicker polls would starve the queue.
	cluster.Eventually(t, harness.SettleTime, 100*time.Millisecond, "the agent relays dispatch streams", func() bool {
		member = (member + 1) % len(metricsAddrs)
		return count(member) > before[member]+200
	})
	return member
}

func TestARelayedQueueLosesNoItemWhenTheAgentOrItsMemberIsKilled(t *testing.T) {
	slot.Parallel(t)
	c, metricsAddrs := harness.StartMetered(t)
	c.Run(t, "role add shop --for app --services web", "host-group add shop --services web --local-role shop")
	h := harness.NewEnrolledHost(t, "node-name: h1\n")
	h.Run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent", "--group=shop"))
	awaitCalls(t, true, writes(h, "shop"))
	open := func() *queue.Queue { return queue.New(harness.SDKClient(t, nil, h.Etcd), "shop/jobs") }
	from, to, plain := open(), open(), open()

	var l queueLedger
	var producers, workers sync.WaitGroup
	defer workers.Wait()
	defer producers.Wait()
	working, stopWorking := context.WithCancel(t.Context())
	defer stopWorking()
	producing, stopProducing := context.WithCancel(working)
	defer stopProducing()

	workers.Go(func() { l.consume(working, t, from) })
	for range 3 {
		producers.Go(func() { l.produce(producing, to) })
	}
	// Calls with metadata use no stream, like the clients of early releases.
	workers.Go(func() { l.consume(metadata.AppendToOutgoingContext(working, "k", "v"), t, plain) })
	producers.Go(func() { l.produce(metadata.AppendToOutgoingContext(producing, "k", "v"), plain) })

	awaitDispatch(t, metricsAddrs)
	h.Kill()
	h.Run(t, nil)
	used := awaitDispatch(t, metricsAddrs)
	c.Members[used].Kill()
	awaitDispatch(t, []string{metricsAddrs[(used+1)%3], metricsAddrs[(used+2)%3]})

	stopProducing()
	producers.Wait()
	harness.Eventually(t, "the queue is empty", func() bool {
		s, err := to.Stats(working)
		return err == nil && s.Ready+s.Working+s.Delayed == 0
	})
	for value, id := range l.put.Range {
		if got, _ := l.handled.Load(value); got != id {
			t.Errorf("the value %s was handled as item %v, want %s", value, got, id)
		}
	}
	t.Logf("%d items", l.last.Load())
}
