package queue_test

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// Patterns that match calls on a recipetest.Wire.
const (
	putting  = "put q/items/"
	looking  = "Range q/ready/"
	claiming = `^Txn del q/ready/\S+ put q/held/`
	sitting  = "put q/waiting/"
	handing  = `del q/ready/\S+ del q/waiting/`
	acking   = "del q/items/"
	freeing  = `del q/held/\S+ put` // a requeue by the dispatcher, or a release by a consumer
)

// A rig is a test setup with the queue "q" on a member in a synctest bubble. It has two clients,
// one of which goes through a fault-injecting proxy.
type rig struct {
	*testing.T
	*recipetest.Wire
	store, wired *sdk.Client // only wired goes through the Wire
	mine, other  *queue.Queue
}

func run(t *testing.T, name string, test func(*rig), opts ...queue.Option) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			m := membertest.Open(t)
			store := m.Client(t)
			c, wire := recipetest.Wired(t, m.Dial)
			test(&rig{t, wire, store, c, queue.New(c, "q", opts...), queue.New(store, "q", opts...)})
		})
	})
}

// moment is long enough for a few retries, and shorter than takeoverDelay.
const moment = 400 * time.Millisecond

func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func (r *rig) equal(got, want any) {
	r.Helper()
	if err := same("got", got, want); err != nil {
		r.Error(err)
	}
}

func (r *rig) is(got, want error) {
	r.Helper()
	if err := is("got", got, want); err != nil {
		r.Error(err)
	}
}

func (r *rig) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(r.Context(), d)
	r.Cleanup(cancel)
	return ctx
}

func (r *rig) set(key, value string) int64 {
	res, err := r.store.Put(r.Context(), key, []byte(value))
	r.is(err, nil)
	return res.Header.Revision
}

func (r *rig) remove(prefix string) {
	_, err := r.store.Delete(r.Context(), prefix, sdk.WithPrefix())
	r.is(err, nil)
}

func (r *rig) keys(prefix string) []sdk.KV {
	res, err := r.store.Get(r.Context(), prefix, sdk.WithPrefix())
	r.is(err, nil)
	return res.KVs
}

func (r *rig) compact() {
	r.set("x", "")
	r.is(r.store.Compact(r.Context(), r.set("x", "")), nil)
}

// stallDispatcher stalls the queue by electing a fake dispatcher that never does any work.
func (r *rig) stallDispatcher() {
	s := recipetest.Session(r.T, r.store, sdk.WithTTL(time.Hour))
	_, err := r.store.Put(r.Context(), "q/keepers/stopped", nil, sdk.WithLease(s.Lease()))
	r.is(err, nil)
}

// join adds a consumer. The first one becomes the dispatcher.
func (r *rig) join(q *queue.Queue) *worker {
	defer synctest.Wait()
	s := recipetest.Session(r.T, r.store, sdk.WithTTL(time.Hour))
	return &worker{Consumer: join(r.T, q, s), session: s}
}

// revoke revokes a worker's lease without notifying its session.
func (r *rig) revoke(w *worker) { r.is(r.store.Revoke(r.Context(), w.session.Lease()), nil) }

// put adds one message to the queue for each letter, bypassing the proxy. For an upper-case letter,
// the message's value is too long to be stored inline.
func (r *rig) put(letters string) []string {
	var ms []queue.Message
	for _, c := range letters {
		m := text(string(c))
		if c < 'a' {
			m = text(fmt.Sprintf("%-2000c", c))
		}
		ms = append(ms, m)
	}
	return put(r.T, r.other, ms...)
}

func (r *rig) putUrgent() { put(r.T, r.other, queue.Message{Value: []byte("u"), Priority: 1}) }

// show formats each item's letter and attempt.
func show(items []*queue.Item) (s string) {
	for _, i := range items {
		s += fmt.Sprintf("%.1s%d", i.Value, i.Attempt)
	}
	return s
}

// takes calls TryClaim for n items and checks the result.
func (r *rig) takes(w *worker, n int, want string) []*queue.Item {
	r.Helper()
	items, err := w.TryClaim(r.within(time.Minute), n)
	r.is(err, nil)
	r.equal(show(items), want)
	return items
}

// holding puts the item "a" and claims it with a new worker that goes through the proxy.
func (r *rig) holding() (*worker, *queue.Item) {
	w := r.join(r.mine)
	r.put("a")
	synctest.Wait()
	return w, r.takes(w, 1, "a1")[0]
}

// lists checks each entry's letter, attempts and reason.
func (r *rig) lists(entries iter.Seq2[queue.Entry, error], want string) {
	r.Helper()
	var got strings.Builder
	for e, err := range entries {
		r.is(err, nil)
		fmt.Fprintf(&got, "%.1s%d%s", e.Value, e.Attempts, e.Reason)
	}
	r.equal(got.String(), want)
}

// The ready method lets a little time pass and then checks which items are ready to be claimed.
func (r *rig) ready(want string) {
	r.Helper()
	pass(moment)
	r.lists(r.other.Stored(r.Context()), want)
}

// waiter is a running call of ClaimUpTo.
type waiter struct {
	giveUp context.CancelFunc
	done   chan struct{}
	items  []*queue.Item
	err    error
}

func (r *rig) wait(w *worker, n int) *waiter {
	ctx, cancel := context.WithCancel(r.Context())
	call := &waiter{giveUp: cancel, done: make(chan struct{})}
	go func() {
		defer close(call.done)
		call.items, call.err = w.ClaimUpTo(ctx, n)
	}()
	synctest.Wait()
	return call
}

// ends checks that the waiter w returns promptly with the given items and error.
func (r *rig) ends(w *waiter, items string, err error) {
	r.Helper()
	pass(moment)
	select {
	case <-w.done:
		r.is(w.err, err)
		r.equal(show(w.items), items)
	default:
		r.Fatalf("it still waits; want %q, %v", items, err)
	}
}
