package queue

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Consumer claims items, which are its session's.
type Consumer struct {
	q       *Queue
	session *sdk.Session
	mark    string // stands while the session lives, or until Close
	rev     int64  // its create revision
	limit   int    // of attempts
	window  window

	presence   atomic.Pointer[presence]
	pouncing   atomic.Int32 // goroutines that are claiming directly
	unanswered atomic.Int32 // direct claims that are under way or whose reply was lost
	dispatched atomic.Bool  // a wait may have been sent to the member

	ctx    context.Context // the session's, until Close
	cancel context.CancelCauseFunc
	wg     sync.WaitGroup

	mu struct {
		sync.Mutex
		closed bool
		items  map[claimID]*Item // claimed, and neither acked nor given back
		seats  seats
		kept   string // the claim that Close leaves to the lease: see Item.Detach
	}
}

// fewConsumers is the number of consumers below which Join returns due and abandoned items itself.
// Consumers that take one item and leave may never get to be the keeper.
const fewConsumers = 16

// Join makes a consumer. It should be closed before its session.
func (q *Queue) Join(ctx context.Context, s *sdk.Session) (*Consumer, error) {
	c := &Consumer{q: q, session: s, limit: q.maxAttempts}
	c.mark = fmt.Sprintf("%s%x-%016x%s%d", working, s.Lease(), rand.Uint64(), limitTag, c.limit)
	key := q.at(marks, c.mark)
	r, _, err := outcome.Txn(ctx, q.client, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpCreate(key, "=", 0)},
		Then: []sdk.Op{sdk.OpPut(key, nil, sdk.WithLease(s.Lease())), sdk.OpGet(key), count(q.at(present)), count(q.at(held))},
		Else: []sdk.Op{sdk.OpGet(key), sdk.OpGet(key), count(q.at(present)), count(q.at(held))},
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
	c.mu.items, c.mu.seats.taken = map[claimID]*Item{}, map[string]chan handover{}
	q.saw(r.Header.Revision)
	if r.Results[2].Get.Count < fewConsumers && r.Results[3].Get.Count > 0 {
		q.returnOrphans(ctx, r.Header.Revision, anyMark)
	}
	c.ctx, c.cancel = s.Derive()
	c.presence.Store(&presence{opened: make(chan struct{})})
	c.spawn(func() { c.stayPresent(presenceTTL(r.Results[2].Get.Count)) }) //nolint:contextcheck // it lasts as long as the consumer
	return c, nil
}

// discard deletes the mark of a Join that failed with an unknown outcome.
func (q *Queue) discard(s *sdk.Session, key string) {
	_, _, _ = outcome.WaitTxn(s.Context(), q.client, sdk.Txn{Then: []sdk.Op{sdk.OpDelete(key)}}) // else it ends with the session
}

// spawn runs what Close waits for; false if it is too late.
func (c *Consumer) spawn(fn func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return false
	}
	c.wg.Go(fn)
	return true
}

// awaited has Close wait until the function returned is called, if it isn't too late for that.
func (c *Consumer) awaited() (over func()) {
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

// Close gives back what is claimed and not acked, without counting the attempt. It waits for 5 s at most; during
// an outage the rest continues in the background until the session ends. It may be called again.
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
		return // whoever keeps house gives all of it back
	}
	for _, item := range open {
		item.end(ErrClosed)
	}
	left := make(chan struct{})
	go func() {
		defer close(left)
		c.leave(c.session.Context(), kept)
	}()
	select {
	case <-left:
	case <-time.After(closeTime):
	}
}

// leave gives back all claims but kept, and deletes the consumer's keys. It waits through an outage.
func (c *Consumer) leave(ctx context.Context, kept string) {
	// Some may have been handed over that nobody has seen yet.
	seats := sdk.OpDelete(c.q.at(waiting, c.mark, "/"), sdk.WithPrefix())
	claims := c.q.at(held, c.mark, "/")
	t := sdk.Txn{Then: []sdk.Op{seats, sdk.OpGet(claims, sdk.WithPrefix())}}
	// If the mark stays, only a fence stops a claim that is still under way.
	if c.dispatched.Load() || kept != "" && c.unanswered.Load() > 0 {
		t.Then = append(t.Then, c.fence())
	}
	r, _, err := outcome.WaitTxn(ctx, c.q.client, t)
	released := err == nil && c.releaseAll(ctx, r.Results[1].Get.KVs, kept)
	if kept != "" {
		return
	}
	// A cancelled request may have claimed more since. The keeper would count that attempt, so the
	// mark is deleted only while nothing is held.
	remove := []sdk.Op{sdk.OpDelete(c.q.at(marks, c.mark)), seats}
	t = sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(claims, "=", 0).WithPrefix()}, Then: remove, Else: t.Then[:2]}
	for released {
		if r, _, err = outcome.WaitTxn(ctx, c.q.client, t); err == nil && r.Succeeded {
			return
		}
		released = err == nil && c.releaseAll(ctx, r.Results[1].Get.KVs, "")
	}
	_, _, _ = outcome.WaitTxn(ctx, c.q.client, sdk.Txn{Then: remove}) // the keeper returns the rest
}

// releaseAll gives back the claims other than kept, and reports whether it succeeded.
func (c *Consumer) releaseAll(ctx context.Context, claims []sdk.KV, kept string) bool {
	var releasing sync.WaitGroup
	var failed atomic.Bool
	for _, claim := range claims {
		s, err := decode(claim)
		if err != nil {
			failed.Store(true)
		} else if claim.Key != kept {
			item := c.own(s, claim)
			item.end(ErrClosed)
			releasing.Go(func() {
				if item.insistOnRelease(ctx) != nil {
					failed.Store(true)
				}
			})
		}
	}
	releasing.Wait()
	return !failed.Load()
}

// Claim waits for an item. It ends with an error only when ctx or the session ends, or the user lacks a permission.
func (c *Consumer) Claim(ctx context.Context) (*Item, error) {
	some, err := c.ClaimUpTo(ctx, 1)
	if err != nil {
		return nil, err
	}
	return some[0], nil
}

// ClaimUpTo waits for an item, and returns up to n if there are more, 30 at most.
func (c *Consumer) ClaimUpTo(ctx context.Context, n int) ([]*Item, error) {
	ctx, cancel := c.join(ctx)
	defer cancel()
	n = max(1, min(n, batchLen))
	for first := true; ; first = false {
		some, err := c.claim(ctx, n, first)
		if len(some) > 0 {
			return some, nil
		}
		if over := c.over(ctx, err); over != nil {
			return nil, over
		}
		if err != nil {
			retry.Sleep(ctx, 50*time.Millisecond)
		}
	}
}

// maxPouncing is how many goroutines of a consumer claim directly at once. More would mostly
// compete with each other.
const maxPouncing = 4

// claim takes what is there if that is likely to succeed: to compete for a few items would cost all who do. Otherwise it
// waits for its turn.
func (c *Consumer) claim(ctx context.Context, n int, first bool) (some []*Item, err error) {
	if c.window.plenty() {
		if c.pouncing.Add(1) <= maxPouncing {
			some, _, err = c.pounce(ctx, n)
		}
		if c.pouncing.Add(-1); err != nil || len(some) > 0 {
			return some, err
		}
	}
	return c.await(ctx, n, first)
}

// TryClaim claims up to n items, 30 at most, and returns none if there are none.
func (c *Consumer) TryClaim(ctx context.Context, n int) ([]*Item, error) {
	ctx, cancel := c.join(ctx)
	defer cancel()
	n = max(1, min(n, batchLen))
	some, err := c.grab(ctx, n)
	if err == nil && len(some) == 0 {
		// Nobody may have kept house for a while.
		if _, err = c.q.tidy(ctx, anyMark); err == nil {
			some, err = c.grab(ctx, n)
		}
	}
	if len(some) > 0 {
		return some, nil
	}
	if err != nil {
		if over := c.over(ctx, err); over != nil {
			err = over
		}
		return nil, c.q.describe(err)
	}
	return nil, nil
}

// join gives a context that ends with ctx or the consumer, whichever is first.
func (c *Consumer) join(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(c.ctx, func() { cancel(context.Cause(c.ctx)) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// over is why there is no use in trying again, nil if there is.
func (c *Consumer) over(ctx context.Context, err error) error {
	c.session.Heed(err)
	switch {
	case c.ctx.Err() != nil:
		return c.q.describe(context.Cause(c.ctx))
	case ctx.Err() != nil:
		return c.q.describe(context.Cause(ctx))
	case err == nil, outcome.Passing(err), errors.Is(err, sdk.ErrCompacted), errors.Is(err, errRetry):
		return nil
	}
	return c.q.describe(err)
}
