package queue

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// A Consumer claims items on behalf of a session. It is safe for concurrent use.
type Consumer struct {
	q       *Queue
	session *sdk.Session
	// marker is the name of the lease marker, a key that exists until the session ends or the
	// consumer is closed.
	marker string
	rev    int64 // create revision of the lease marker key
	limit  int   // maximum number of attempts per item
	window window

	presence        atomic.Pointer[presence]
	presenceTTL     time.Duration
	presenceStarted atomic.Bool // set by Join or, for hold.OneClaim, by the first wait

	claimers atomic.Int32 // number of goroutines claiming without the dispatcher
	// unanswered counts the claim requests that bypassed the dispatcher and have no reply, either
	// because they are still in flight or because the reply was lost.
	unanswered atomic.Int32
	dispatched atomic.Bool // a Wait request may have been sent to the member; see waitAtMember

	sawPause     atomic.Bool   // the queue was paused when the consumer last looked
	pauseWatcher chan struct{} // has an element while a goroutine watches for the end of a pause

	ctx    context.Context // ends with the session or Close
	cancel context.CancelCauseFunc
	wg     sync.WaitGroup

	mu struct {
		sync.Mutex
		closed bool
		items  map[claimID]*Item // claimed, and neither acked nor released
		slots  waitSlots
		kept   string // key of the claim that Close must not release; see Item.Detach
	}
}

// fewConsumers is the number of consumers below which Join does some of the dispatcher's work. Join
// then requeues abandoned items and items whose delay is over. A small queue may have no
// dispatcher, because consumers that take one item and leave may never be elected to that role.
const fewConsumers = 16

// Join registers a consumer on the session. It returns an error if the cluster is unreachable or
// the session has ended. Close the consumer before its session.
func (q *Queue) Join(ctx context.Context, s *sdk.Session) (*Consumer, error) {
	c := &Consumer{q: q, session: s, limit: q.maxAttempts, pauseWatcher: make(chan struct{}, 1)}
	c.marker = fmt.Sprintf("%s%x-%016x%s%d", working, s.Lease(), rand.Uint64(), limitTag, c.limit)
	key := q.key(marks, c.marker)
	reads := append([]sdk.Op{sdk.OpGet(key), count(q.key(present))}, q.censusOps(0)...)
	r, _, err := outcome.Txn(ctx, q.client, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpCreate(key, "=", 0)},
		Then: append([]sdk.Op{sdk.OpPut(key, nil, sdk.WithLease(s.Lease()))}, reads...),
		Else: append([]sdk.Op{sdk.OpGet(key)}, reads...),
	})
	s.Heed(err)
	if errors.Is(err, sdk.ErrUnknownOutcome) {
		go q.discard(s, key) //nolint:contextcheck // it lasts as long as the session
	}
	if err == nil {
		err = s.Err()
	}
	if err != nil {
		return nil, q.describe(err)
	}
	kv, _ := r.Results[1].Get.First()
	c.rev = kv.CreateRevision
	c.mu.items, c.mu.slots.taken = map[claimID]*Item{}, map[string]chan assignment{}
	q.observeRevision(r.Header.Revision)

	consumers := r.Results[2].Get.Count
	if consumers < fewConsumers {
		_ = c.requeueOrphans(ctx, censusOf(r)) // on failure, the items are left to the dispatcher
	}

	c.ctx, c.cancel = s.Derive()
	c.presenceTTL = presenceTTL(consumers)
	c.presence.Store(&presence{opened: make(chan struct{})})
	if !q.oneClaim {
		c.startPresence()
	}
	return c, nil
}

// discard cleans up after a call to Join whose outcome is unknown. It deletes the lease marker key
// that the call may have written.
func (q *Queue) discard(s *sdk.Session, key string) {
	// If the deletion fails, the marker expires with the session.
	_, _, _ = outcome.WaitTxn(s.Context(), q.client, sdk.Txn{Then: []sdk.Op{sdk.OpDelete(key)}})
}

// spawn runs fn in a goroutine that Close waits for. It returns false if the consumer is closed.
func (c *Consumer) spawn(fn func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return false
	}
	c.wg.Go(fn)
	return true
}

// beginWork registers work that Close must wait for. Call the returned function when the work is
// done. If the consumer is already closed, nothing is registered.
func (c *Consumer) beginWork() (over func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return func() {}
	}
	c.wg.Add(1)
	return c.wg.Done
}

// closeTime bounds how long Close waits for the store.
const closeTime = 5 * time.Second

// Close releases the items that were claimed but not acknowledged. This does not count as a failed
// attempt for those items. Close waits for at most 5 s. During an outage, the cleanup continues in
// the background until the session ends. Close may be called more than once.
//
//nolint:contextcheck // the cleanup lasts as long as the session
func (c *Consumer) Close() {
	c.mu.Lock()
	if c.mu.closed {
		c.mu.Unlock()
		return
	}
	c.mu.closed = true
	open, kept := c.mu.items, c.mu.kept
	c.mu.items = nil
	c.mu.Unlock()
	c.cancel(ErrClosed)
	c.wg.Wait()
	if c.session.Err() != nil {
		return // The session has ended, so the dispatcher will requeue the claimed items.
	}

	// A consumer for one claim may have nothing to clean up: its marker ends with its session.
	dirty := c.presenceStarted.Load() || c.unanswered.Load() > 0
	for _, item := range open {
		item.end(ErrClosed)
		dirty = dirty || item.key != kept
	}
	if dirty {
		chanutil.WaitAtMost(closeTime, func() { c.leave(c.session.Context(), kept) })
	}
}

// leave releases the consumer's claims and deletes its keys. If the argument kept is not empty, it
// is the key of a claim that must stay in place. During an outage, leave waits for the store.
func (c *Consumer) leave(ctx context.Context, kept string) {
	// Read the claims from the store, since some may not have reached the consumer yet.
	slots := sdk.OpDelete(c.q.key(waiting, c.marker, "/"), sdk.WithPrefix())
	claims := c.q.key(held, c.marker, "/")
	t := sdk.Txn{Then: []sdk.Op{slots, sdk.OpGet(claims, sdk.WithPrefix())}}
	// As long as the lease marker exists, a claim request that is still in flight could succeed.
	// Add the fence operation to the transaction, so that such a request fails.
	if c.dispatched.Load() || kept != "" && c.unanswered.Load() > 0 {
		t.Then = append(t.Then, c.fence())
	}
	r, _, err := outcome.WaitTxn(ctx, c.q.client, t)
	released := err == nil && c.releaseAll(ctx, r.Results[1].Get.KVs, kept)
	if kept != "" {
		return
	}
	// A canceled claim request may still have claimed items after the claims were read above.
	// Deleting the lease marker would make the dispatcher requeue those items and count a failed
	// attempt. So delete the marker only if the consumer holds no items.
	remove := []sdk.Op{sdk.OpDelete(c.q.key(marks, c.marker)), slots}
	t = sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(claims, "=", 0).WithPrefix()}, Then: remove, Else: t.Then[:2]}
	for released {
		if r, _, err = outcome.WaitTxn(ctx, c.q.client, t); err == nil && r.Succeeded {
			return
		}
		released = err == nil && c.releaseAll(ctx, r.Results[1].Get.KVs, "")
	}
	// The dispatcher requeues any items that could not be released.
	_, _, _ = outcome.WaitTxn(ctx, c.q.client, sdk.Txn{Then: remove})
}

// releaseAll releases the given claims, except the one whose key equals kept. It reports whether it
// succeeded.
func (c *Consumer) releaseAll(ctx context.Context, claims []sdk.KV, kept string) bool {
	var releasing sync.WaitGroup
	var failed atomic.Bool
	for _, claim := range claims {
		s, err := decode(claim)
		if err != nil {
			failed.Store(true)
		} else if claim.Key != kept {
			item := c.newItem(s, claim)
			item.end(ErrClosed)
			releasing.Go(func() {
				if item.releaseWithRetry(ctx) != nil {
					failed.Store(true)
				}
			})
		}
	}
	releasing.Wait()
	return !failed.Load()
}

// Claim blocks until it has claimed an item. It waits through outages and pauses. It returns an
// error if ctx or the session ends, the consumer is closed ([ErrClosed]), or a failure is permanent,
// such as a missing permission.
func (c *Consumer) Claim(ctx context.Context) (*Item, error) {
	some, err := c.ClaimUpTo(ctx, 1)
	if err != nil {
		return nil, err
	}
	return some[0], nil
}

// ClaimUpTo is like Claim, but returns several items if several are ready. It returns at most n
// items, and never more than 30.
func (c *Consumer) ClaimUpTo(ctx context.Context, n int) ([]*Item, error) {
	ctx, cancel := waitqueue.JoinContext(ctx, c.ctx)
	defer cancel()
	n = max(1, min(n, batchLen))
	for first := true; ; first = false {
		some, err := c.claim(ctx, n, first)
		if len(some) > 0 {
			return some, nil
		}
		if over := c.terminalError(ctx, err); over != nil {
			return nil, over
		}
		if err != nil {
			retry.Sleep(ctx, 50*time.Millisecond)
		}
	}
}

// maxClaimers limits how many of a consumer's goroutines may claim items directly, without the
// dispatcher, at the same time. Additional goroutines would mostly compete for the same items.
const maxClaimers = 4

// claim gets up to n items. If plenty of items are ready, it tries to claim them directly. When
// items are scarce, competing for them wastes requests, so it waits for the dispatcher to assign an
// item instead.
func (c *Consumer) claim(ctx context.Context, n int, first bool) (some []*Item, err error) {
	if c.window.hasPlenty() && !c.sawPause.Load() {
		if c.claimers.Add(1) <= maxClaimers {
			some, _, err = c.claimOnce(ctx, n)
		}
		c.claimers.Add(-1)
		if err != nil || len(some) > 0 {
			return some, err
		}
	}
	if c.sawPause.Load() {
		return nil, c.awaitUnpause(ctx)
	}
	return c.await(ctx, n, first)
}

// TryClaim claims up to n items, at most 30, without waiting. It returns no items and no error if
// none is ready or the queue is paused.
func (c *Consumer) TryClaim(ctx context.Context, n int) ([]*Item, error) {
	ctx, cancel := waitqueue.JoinContext(ctx, c.ctx)
	defer cancel()
	n = max(1, min(n, batchLen))
	some, err := c.claimReady(ctx, n)
	if err == nil && len(some) == 0 && !c.sawPause.Load() {
		// Requeue abandoned items here, because there may be no dispatcher running.
		if _, _, err = c.sweep(ctx); err == nil {
			some, err = c.claimReady(ctx, n)
		}
	}
	if len(some) > 0 {
		return some, nil
	}
	if err != nil {
		if over := c.terminalError(ctx, err); over != nil {
			err = over
		}
		return nil, c.q.describe(err)
	}
	return nil, nil
}

// terminalError returns the error that ends a retry loop, or nil if the loop should continue.
func (c *Consumer) terminalError(ctx context.Context, err error) error {
	c.session.Heed(err)
	switch {
	case c.ctx.Err() != nil:
		return c.q.describe(context.Cause(c.ctx))
	case ctx.Err() != nil:
		return c.q.describe(context.Cause(ctx))
	case err == nil, sdk.IsTransient(err), errors.Is(err, sdk.ErrCompacted), errors.Is(err, errRetry):
		return nil
	}
	return c.q.describe(err)
}
