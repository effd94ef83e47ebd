package recipes

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// A steeredQueue records what the clients of a queue were told. Each map is by item ID.
type steeredQueue struct {
	t *testing.T

	mu       sync.Mutex
	put      []string
	began    map[string]time.Duration // the start of the last run that had its claim
	acked    map[string]bool
	canceled map[string]time.Duration // when Cancel had returned
	inDoubt  map[string]bool          // Cancel failed
	pauses   int
}

func (s *steeredQueue) record(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

func (s *steeredQueue) handle(ctx context.Context, item *queue.Item) error {
	now := clock()
	if ctx.Err() == nil {
		s.record(func() { s.began[item.ID] = now })
	}
	if item.Attempt == 1 && rand.IntN(10) == 0 {
		return errors.New("try again")
	}
	if item.Ack(ctx) == nil {
		s.record(func() { s.acked[item.ID] = true })
	}
	return nil
}

// produce puts an item, and sometimes cancels or expedites a recent one.
func (s *steeredQueue) produce(ctx context.Context, q *queue.Queue) {
	harness.Pause(2 * time.Millisecond)
	ids, err := q.Put(ctx, queue.Message{Delay: time.Duration(rand.IntN(8)/7) * time.Second})
	if err != nil {
		return
	}

	var id string
	s.record(func() {
		s.put = append(s.put, ids[0])
		id = s.put[max(0, len(s.put)-1-rand.IntN(20))]
	})
	switch rand.IntN(6) {
	case 0:
		_, _ = q.Expedite(ctx, id) // after a failure, the item is due a second later
	case 1:
		found, err := q.Cancel(ctx, id)
		s.record(func() {
			if err == nil && found[id] != "" {
				s.canceled[id] = clock()
			}
			s.inDoubt[id] = s.inDoubt[id] || (err != nil && !errors.Is(err, queue.ErrClaimed))
		})
	}
}

// pauseBriefly checks that an item which is put after a pause has been acknowledged does not run.
func (s *steeredQueue) pauseBriefly(ctx context.Context, q *queue.Queue) {
	if q.Pause(ctx, "the test", "") == nil {
		ids, _ := q.Put(ctx, queue.Message{Priority: 1})
		harness.Pause(rand.N(300 * time.Millisecond))
		s.record(func() {
			s.pauses++
			if len(ids) > 0 && s.began[ids[0]] != 0 {
				s.t.Errorf("item %s ran during a pause", ids[0])
			}
		})
	}
	_, _ = q.Unpause(ctx) // after a failure, the next call ends the pause
	harness.Pause(rand.N(time.Second))
}

// TestQueueControlsUnderFaults cancels items and pauses their queue, while connections and the leader
// fail.
func TestQueueControlsUnderFaults(t *testing.T) {
	if *recipesFor == 0 {
		t.Skip("run by make recipes-chaos")
	}
	slot.Parallel(t)
	c := harness.StartCluster(t, 3)
	admin := harness.Connect(t, c.Endpoints()...)
	s := &steeredQueue{
		t: t, began: map[string]time.Duration{}, acked: map[string]bool{},
		canceled: map[string]time.Duration{}, inDoubt: map[string]bool{},
	}
	stopWatching := watchClaims(t, admin)

	var wires []*cluster.Proxy
	open := func() *queue.Queue {
		wires = append(wires, cluster.StartProxy(t, c.Endpoints()...))
		client := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(),
			sdk.Config{Endpoints: wires[len(wires)-1].Endpoints}))
		t.Cleanup(func() { client.Close() })
		return queue.New(client, "mail", queue.WithMaxAttempts(0))
	}
	var workers, operators sync.WaitGroup
	defer workers.Wait()
	defer operators.Wait()
	working, stopWorkers := context.WithCancel(t.Context())
	defer stopWorkers()
	operating, stopOperators := context.WithCancel(t.Context())
	defer stopOperators()
	for range 3 {
		q := open()
		workers.Go(func() {
			quiet := queue.WithErrorHandler(func(error) {})
			if err := queue.Work(working, q, 4, s.handle, queue.WithSessionTTL(recipeTTL), quiet); err != nil {
				t.Errorf("a worker has stopped: %v", err)
			}
		})
	}
	for _, operate := range []func(context.Context, *queue.Queue){s.produce, s.produce, s.pauseBriefly} {
		q := open()
		operators.Go(func() {
			for operating.Err() == nil {
				ctx, cancel := context.WithTimeout(t.Context(), harness.SettleTime)
				operate(ctx, q)
				cancel()
			}
		})
	}

	for until := time.Now().Add(*recipesFor); time.Now().Before(until); harness.Pause(rand.N(time.Second)) {
		switch wire, fault := wires[rand.IntN(len(wires))], rand.IntN(8); {
		case fault == 0:
			leader := c.Leader(t, admin)
			leader.Kill()
			leader.Start(t)
		case fault == 1: // for long enough to end a session
			wire.Disconnect()
			harness.Pause(recipeTTL + time.Second)
			wire.Connect()
		default:
			wire.Stall([]cluster.Direction{cluster.Requests, cluster.Responses}[fault%2])
			harness.Pause(rand.N(500 * time.Millisecond))
			wire.Cut()
			wire.Resume()
		}
	}
	stopOperators()
	operators.Wait()

	q := open()
	harness.Eventually(t, "the queue is drained", func() bool {
		_, unpauseErr := q.Unpause(t.Context())
		stats, err := q.Stats(t.Context())
		return unpauseErr == nil && err == nil && stats.Ready+stats.Working+stats.Delayed == 0
	})
	stopWorkers()
	workers.Wait()
	s.check(stopWatching())
}

// watchClaims checks that the history has no claim and no offer while the queue is paused. The function
// that it returns waits for the end of the history, and returns the number of claims and offers.
func watchClaims(t *testing.T, admin *clientv3.Client) (stop func() int) {
	const last = "mail/end-of-test"
	claims, isPaused := 0, false
	var watching sync.WaitGroup
	t.Cleanup(watching.Wait)
	watching.Go(func() {
		for w := range admin.Watch(t.Context(), "mail/", clientv3.WithPrefix(), clientv3.WithRev(1)) {
			for _, e := range w.Events {
				switch key := string(e.Kv.Key); {
				case key == last:
					return
				case key == "mail/marks/paused":
					isPaused = e.Type == clientv3.EventTypePut
				case strings.HasPrefix(key, "mail/held/work/") && e.Type == clientv3.EventTypePut:
					claims++
					if isPaused {
						t.Errorf("revision %d wrote %s during a pause", e.Kv.ModRevision, key)
					}
				}
			}
		}
		t.Error("the history of the queue is incomplete")
	})
	return func() int {
		harness.Must[*clientv3.PutResponse](t)(admin.Put(t.Context(), last, ""))
		watching.Wait()
		return claims
	}
}

func (s *steeredQueue) check(claims int) {
	for _, id := range s.put {
		switch at, isCanceled := s.canceled[id]; {
		case isCanceled && (s.acked[id] || s.began[id] > at):
			s.t.Errorf("item %s was canceled at %v, but ran at %v (acked: %t)", id, at, s.began[id], s.acked[id])
		case !isCanceled && !s.inDoubt[id] && s.began[id] == 0:
			s.t.Errorf("item %s was neither canceled nor run", id)
		}
	}

	s.t.Logf("%d items, %d claims and offers, %d canceled, %d pauses", len(s.put), claims, len(s.canceled), s.pauses)
	if claims == 0 || len(s.canceled) == 0 || s.pauses == 0 {
		s.t.Error("too little has happened")
	}
}
