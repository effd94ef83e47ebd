package queue_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestQueue(t *testing.T) {
	recipetest.OnEach(t, func(t *testing.T, cluster *mustertest.Cluster) {
		c := cluster.Client()
		// run in parallel: each subtest has its own queue, and some wait for leases
		var together sync.WaitGroup
		defer together.Wait()
		for _, tc := range []struct {
			name string
			test func(*testing.T, *sdk.Client)
		}{
			{"serves by priority and then in order", order},
			{"serves one consumer in order, however fast it is", inTurn},
			{"strict order holds for many consumers", strictOrder},
			{"a delayed item becomes ready on time and never early", delay},
			{"a message with a deduplication ID is put once", deduplicated},
			{"a bound holds for all producers together", bound},
			{"an item that fails too often is a dead letter until it is replayed", deadLetters},
			{"the items of dead consumers are requeued", lost},
			{"an item that takes too long is taken away", overdue},
			{"Close releases items without counting an attempt", closing},
			{"items can be listed, canceled, expedited and paused", steered},
			{"a waiter that gives up takes nothing with it", givingUp},
		} {
			together.Go(func() { t.Run(tc.name, func(t *testing.T) { tc.test(t, c) }) })
		}
		t.Run("an ack with an unknown outcome does not report success", func(t *testing.T) { inDoubt(t, cluster, c) })
		t.Run("no item is lost, duplicated or redelivered after its ack despite faults", func(t *testing.T) { randomized(t, cluster) })
	})
}

func join(t *testing.T, q *queue.Queue, s *sdk.Session) *queue.Consumer {
	t.Helper()
	c, err := q.Join(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func put(t *testing.T, q *queue.Queue, ms ...queue.Message) []string {
	t.Helper()
	ids, err := q.Put(t.Context(), ms...)
	if err != nil {
		t.Fatal(err)
	}
	return ids
}

func text(s string) queue.Message { return queue.Message{Value: []byte(s)} }

func claim(t *testing.T, c *queue.Consumer) *queue.Item {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	item, err := c.Claim(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return item
}

func ack(t *testing.T, item *queue.Item) {
	t.Helper()
	if err := item.Ack(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// empty checks that the queue has no items.
func empty(t *testing.T, q *queue.Queue) {
	t.Helper()
	if s, err := q.Stats(t.Context()); err != nil || s.Ready+s.Working+s.Delayed+s.Dead != 0 {
		t.Errorf("keys remain: %+v, %v", s, err)
	}
}

// inTurn checks the order in which a single consumer receives items. The consumer claims them
// quickly, so its cached list of ready items does not expire between claims.
func inTurn(t *testing.T, c *sdk.Client) {
	const n = 50
	q := queue.New(c, "turn")
	var ms []queue.Message
	for i := range n {
		ms = append(ms, text(fmt.Sprintf("%03d", i)))
	}
	put(t, q, ms...)
	w := join(t, q, recipetest.Session(t, c))
	for i := range n {
		item := claim(t, w)
		if want := fmt.Sprintf("%03d", i); string(item.Value) != want {
			t.Fatalf("got %s; want %s", item.Value, want)
		}
		ack(t, item)
	}
	empty(t, q)
}

func order(t *testing.T, c *sdk.Client) {
	q := queue.New(c, "order/")
	put(t, q, text("a"), text("b"), queue.Message{Value: []byte("late"), Priority: -3})
	put(t, queue.New(c, "order"), text("c"))
	put(t, q, queue.Message{Value: []byte("soon"), Priority: 7})
	var peeked []string
	for e, err := range q.Peek(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		peeked = append(peeked, string(e.Value))
	}
	w := join(t, q, recipetest.Session(t, c))
	some, err := w.ClaimUpTo(t.Context(), 2)
	if err != nil || len(some) != 2 {
		t.Fatalf("claimed %d, %v", len(some), err)
	}
	if s, err := q.Stats(t.Context()); err != nil || s.Ready != 3 || s.Working != 2 || s.Consumers != 1 || s.Oldest <= 0 || s.Oldest > time.Hour {
		t.Errorf("statistics %+v, %v", s, err)
	}
	for range 3 {
		some = append(some, claim(t, w))
	}
	var got []string
	for _, item := range some {
		got = append(got, string(item.Value))
		ack(t, item)
		ack(t, item) // a repeated ack is harmless
	}
	if want := []string{"soon", "a", "b", "c", "late"}; !slices.Equal(got, want) || !slices.Equal(peeked, want) {
		t.Errorf("served %v, peeked at %v; want %v", got, peeked, want)
	}
	if some, err := w.TryClaim(t.Context(), 1); err != nil || len(some) != 0 {
		t.Errorf("an empty queue gave %d items, %v", len(some), err)
	}
	empty(t, q)
}

// strictOrder compares the order of claims, as given by their tokens, with the order of puts.
func strictOrder(t *testing.T, c *sdk.Client) {
	const n, consumers = 60, 4
	producers := []*queue.Queue{queue.New(c, "strict", queue.WithStrictOrder()), queue.New(c, "strict", queue.WithStrictOrder())}
	type turn struct {
		token sdk.Token
		value string
	}
	var mu sync.Mutex
	var turns []turn
	var wg sync.WaitGroup
	for range consumers {
		w := join(t, queue.New(c, "strict", queue.WithStrictOrder()), recipetest.Session(t, c))
		wg.Go(func() {
			for range n / consumers {
				item, err := w.Claim(t.Context())
				if err != nil {
					t.Error(err)
					return
				}
				mu.Lock()
				turns = append(turns, turn{item.Token(), string(item.Value)})
				mu.Unlock()
				if err := item.Ack(t.Context()); err != nil {
					t.Error(err)
				}
			}
		})
	}
	for i := range n {
		put(t, producers[i%2], text(fmt.Sprintf("%03d", i)))
	}
	wg.Wait()
	slices.SortFunc(turns, func(a, b turn) int { return int(a.token.Revision - b.token.Revision) })
	if !slices.IsSortedFunc(turns, func(a, b turn) int { return strings.Compare(a.value, b.value) }) {
		t.Errorf("claimed in the order %v", turns)
	}
	empty(t, producers[0])
}

func delay(t *testing.T, c *sdk.Client) {
	q := queue.New(c, "delay")
	w := join(t, q, recipetest.Session(t, c))
	due := map[string]time.Time{}
	delayed := func(d time.Duration, do func() string) {
		called := time.Now()
		due[do()] = called.Add(d)
	}
	for _, d := range []time.Duration{time.Second, 700 * time.Millisecond, time.Second} {
		delayed(d, func() string { return put(t, q, queue.Message{Value: []byte("x"), Delay: d})[0] })
	}
	put(t, q, text("now"))
	item := claim(t, w)
	if string(item.Value) != "now" {
		t.Fatalf("%s came at once", item.Value)
	}
	delayed(time.Second, func() string {
		if err := item.Nack(t.Context(), time.Second, "not now"); err != nil {
			t.Fatal(err)
		}
		return item.ID
	})
	for range len(due) {
		item := claim(t, w)
		if early := time.Until(due[item.ID]); early > 0 {
			t.Errorf("%s was claimed %v early", item.ID, early)
		}
		ack(t, item)
	}
	empty(t, q)
}

func deduplicated(t *testing.T, c *sdk.Client) {
	q, other := queue.New(c, "deduplicated"), queue.New(c, "deduplicated")
	m := queue.Message{Value: []byte("invoice"), DedupID: "invoice/17"}
	first := put(t, q, m, m, text("x"))
	again := put(t, other, text("y"), m)
	if first[0] != first[1] || again[1] != first[0] || again[0] == first[2] {
		t.Errorf("IDs %v, then %v", first, again)
	}
	w := join(t, q, recipetest.Session(t, c))
	for range 3 {
		ack(t, claim(t, w))
	}
	if late := put(t, other, m); late[0] != first[0] {
		t.Error("the message was put again after it was acked")
	}
	empty(t, q)
}

func bound(t *testing.T, c *sdk.Client) {
	const most = 10
	var wg sync.WaitGroup
	for range 4 {
		q := queue.New(c, "bound", queue.WithMaxDepth(most))
		wg.Go(func() {
			for {
				if _, err := q.Put(t.Context(), text("x")); errors.Is(err, queue.ErrFull) {
					return
				} else if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	q := queue.New(c, "bound", queue.WithMaxDepth(most))
	if s, err := q.Stats(t.Context()); err != nil || s.Ready != most {
		t.Errorf("claimed %d items, %v; want %d", s.Ready, err, most)
	}
	w := join(t, q, recipetest.Session(t, c))
	item := claim(t, w)
	if _, err := q.Put(t.Context(), text("x")); !errors.Is(err, queue.ErrFull) {
		t.Errorf("put while one item is claimed: %v; want ErrFull", err)
	}
	ack(t, item)
	put(t, q, text("x"))
}

func deadLetters(t *testing.T, c *sdk.Client) {
	q := queue.New(c, "dead", queue.WithMaxAttempts(2))
	ids := put(t, q, text("a"), text("b"))
	w := join(t, q, recipetest.Session(t, c))
	for range 4 {
		if err := claim(t, w).Nack(t.Context(), 0, "no\nluck"); err != nil {
			t.Fatal(err)
		}
	}
	if some, err := w.TryClaim(t.Context(), 1); err != nil || len(some) != 0 {
		t.Fatalf("a dead letter was claimed: %v", err)
	}
	var dead []string
	for e, err := range q.Dead(t.Context()) {
		if err != nil || e.Attempts != 2 || e.Reason != "no\nluck" {
			t.Errorf("dead letter %+v, %v", e, err)
		}
		dead = append(dead, e.ID)
	}
	if !slices.Equal(dead, ids) {
		t.Errorf("dead letters %v; want %v", dead, ids)
	}
	if n, err := q.Replay(t.Context(), ids[1], "unknown"); err != nil || n != 1 {
		t.Errorf("replayed %d, %v", n, err)
	}
	item := claim(t, w)
	if item.ID != ids[1] || item.Attempt != 1 {
		t.Errorf("replayed item %+v", item)
	}
	ack(t, item)
	if n, err := q.Drop(t.Context()); err != nil || n != 1 {
		t.Errorf("dropped %d, %v", n, err)
	}
	empty(t, q)
}

func lost(t *testing.T, c *sdk.Client) {
	q := queue.New(c, "lost")
	put(t, q, text("x"))
	s := recipetest.Session(t, c, sdk.WithTTL(time.Hour))
	held := claim(t, join(t, q, s))
	other := join(t, q, recipetest.Session(t, c))
	if err := c.Revoke(t.Context(), s.Lease()); err != nil {
		t.Fatal(err)
	}
	item := claim(t, other)
	if item.ID != held.ID || item.Attempt != 2 || !held.Token().Less(item.Token()) {
		t.Errorf("got %s, attempt %d, token %v after %v", item.ID, item.Attempt, item.Token(), held.Token())
	}
	if err := held.Verify(t.Context()); !errors.Is(err, queue.ErrNotHeld) {
		t.Errorf("claim of the dead consumer: %v; want ErrNotHeld", err)
	}
	if err := held.Ack(t.Context()); !errors.Is(err, queue.ErrNotHeld) {
		t.Errorf("ack by the dead consumer: %v; want ErrNotHeld", err)
	}
	if r, err := c.Txn(t.Context(), sdk.Txn{If: held.Guard(), Then: []sdk.Op{sdk.OpPut("x", nil)}}); err != nil || r.Succeeded {
		t.Errorf("guarded write by the dead consumer: %+v, %v", r, err)
	}
	if r, err := c.Txn(t.Context(), sdk.Txn{If: item.Guard(), Then: []sdk.Op{sdk.OpPut("x", nil)}}); err != nil || !r.Succeeded {
		t.Errorf("the holder's guarded write: %+v, %v", r, err)
	}
	ack(t, item)
	empty(t, q)
}

// inDoubt tests an ack that is lost on the network. Before the consumer retries it, another
// consumer acks the same item.
func inDoubt(t *testing.T, cluster *mustertest.Cluster, c *sdk.Client) {
	faulty, cut := recipetest.Cuttable(cluster)
	s := recipetest.Session(t, faulty, sdk.WithTTL(time.Hour))
	put(t, queue.New(c, "doubt"), text("x"))
	item := claim(t, join(t, queue.New(faulty, "doubt"), s))
	acked := make(chan error)
	cut.AtRequest("doubt/items/" + item.ID)
	go func() { acked <- item.Ack(t.Context()) }()
	cut.Await()
	if err := c.Revoke(t.Context(), s.Lease()); err != nil {
		t.Fatal(err)
	}
	ack(t, claim(t, join(t, queue.New(c, "doubt"), recipetest.Session(t, c))))
	cut.Restore()
	if err := <-acked; !errors.Is(err, sdk.ErrUnknownOutcome) {
		t.Errorf("got %v; want ErrUnknownOutcome", err)
	}
}

func overdue(t *testing.T, c *sdk.Client) {
	q := queue.New(c, "overdue", queue.WithWorkTime(300*time.Millisecond))
	put(t, q, text("x"))
	w := join(t, q, recipetest.Session(t, c))
	item := claim(t, w)
	if err := item.Extend(t.Context(), time.Hour); err != nil {
		t.Skipf("the machine is too slow for this: %v", err)
	}
	if err := item.Nack(t.Context(), 0, ""); err != nil {
		t.Fatal(err)
	}
	item = claim(t, w)
	<-item.Context().Done()
	if cause := context.Cause(item.Context()); !errors.Is(cause, queue.ErrOverdue) {
		t.Errorf("cause %v; want ErrOverdue", cause)
	}
	if again := claim(t, w); again.ID != item.ID || again.Attempt != 3 {
		t.Errorf("the next item is %s, attempt %d", again.ID, again.Attempt)
	}
}

func closing(t *testing.T, c *sdk.Client) {
	q := queue.New(c, "closing")
	put(t, q, text("a"), text("b"), text("c"))
	w := join(t, q, recipetest.Session(t, c))
	if some, err := w.ClaimUpTo(t.Context(), 30); err != nil || len(some) != 3 {
		t.Fatalf("claimed %d, %v", len(some), err)
	}
	w.Close()
	if s, err := q.Stats(t.Context()); err != nil || s.Ready != 3 || s.Consumers != 0 {
		t.Errorf("after closing: %+v, %v", s, err)
	}
	if _, err := w.Claim(t.Context()); !errors.Is(err, queue.ErrClosed) {
		t.Errorf("claim: %v; want ErrClosed", err)
	}
	if item := claim(t, join(t, q, recipetest.Session(t, c))); item.Attempt != 1 {
		t.Errorf("attempt %d", item.Attempt)
	}
}

func givingUp(t *testing.T, c *sdk.Client) {
	q := queue.New(c, "patience")
	w := join(t, q, recipetest.Session(t, c))
	ctx, cancel := context.WithCancel(t.Context())
	failed := make(chan error)
	go func() {
		_, err := w.Claim(ctx)
		failed <- err
	}()
	recipetest.AwaitKeys(t, c, "patience/waiting", 1)
	cancel()
	if err := <-failed; !errors.Is(err, context.Canceled) {
		t.Errorf("got %v; want context.Canceled", err)
	}
	put(t, q, text("x"))
	ack(t, claim(t, w))
	recipetest.AwaitKeys(t, c, "patience/waiting", 0)
	empty(t, q)
}
