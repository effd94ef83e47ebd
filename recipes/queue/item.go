package queue

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// An Item is a claimed message. Call Ack when the work is done, or Nack to retry it.
type Item struct {
	ID    string
	Value []byte
	// Attempt is the number of this delivery, starting at 1.
	Attempt int
	// Put is the time at which the item was put, by the producer's clock.
	Put time.Time

	c         *Consumer
	state     state
	key       string // key of the claim
	rev       int64  // mod revision of the claim
	duplicate bool   // the consumer already has an Item for this claim
	ctx       context.Context
	cancel    context.CancelCauseFunc
	timer     *time.Timer // fires when the work time is over; nil if there is no limit

	acking, nacking outcome.Finalizer

	ackMu sync.Mutex // held during an attempt to ack
	// acked is set once an ack has succeeded. doubt is set if an ack had an unknown outcome.
	acked, doubt bool
}

type claimID struct {
	key string
	rev int64
}

func (i *Item) claim() claimID { return claimID{i.key, i.rev} }

// appendClaimed appends to the list the item that was claimed from the given ready/ key. If the
// item's value is stored separately under items/, the "far" argument is the result of reading it.
//
// After a lost response, two calls on one consumer may find the same claim. The item is then
// appended only for the first.
func (c *Consumer) appendClaimed(some []*Item, place sdk.KV, far *sdk.GetResult, rev int64) []*Item {
	s, _ := decode(place) // cannot fail: the key was decoded before it was claimed
	s.attempts++
	item := c.newItem(s, sdk.KV{Key: c.q.key(held, c.marker, "/", base(place.Key)), ModRevision: rev})
	if item.duplicate {
		item.end(ErrSettled)
		return some
	}
	if s.external {
		kv, _ := far.First()
		item.Value = kv.Value
	}
	return append(some, item)
}

// newItem returns the Item for a claim and registers it with the consumer.
func (c *Consumer) newItem(s state, claim sdk.KV) *Item {
	item := &Item{
		ID: base(claim.Key), Value: s.value, Attempt: s.attempts, Put: s.put,
		c: c, state: s, key: claim.Key, rev: claim.ModRevision,
	}
	item.ctx, item.cancel = c.session.Derive()
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, item.duplicate = c.mu.items[item.claim()]; item.duplicate {
		return item
	}
	if c.mu.items != nil {
		c.mu.items[item.claim()] = item
	}
	if c.q.workTime > 0 {
		item.timer = time.AfterFunc(c.q.workTime, item.overdue)
	}
	return item
}

// Context returns a context for the work on the item. The context ends when the claim can no longer
// be relied on. Its cause is then one of:
//
//   - sdk.ErrSessionLost, at the session's deadline.
//   - [ErrOverdue], after the time set by [WithWorkTime].
//   - [ErrSettled], after Ack or Nack.
//   - [ErrClosed], after the consumer is closed.
func (i *Item) Context() context.Context { return i.ctx }

// Token returns a fencing token that is greater than those of all earlier claims of this item.
func (i *Item) Token() sdk.Token {
	var offered int64
	if _, err := fmt.Sscanf(i.key[len(dir(i.key)):], acceptedAt+"%d"+handed, &offered); err == nil {
		return sdk.Token{Revision: offered}
	}
	return sdk.Token{Revision: i.rev}
}

// Guard returns comparisons for [sdk.Txn.If] that fail once the claim ends.
func (i *Item) Guard() []sdk.Cmp { return []sdk.Cmp{sdk.CmpMod(i.key, "=", i.rev)} }

// Verify checks with a linearizable read that the item is still claimed. It returns nil if so,
// [ErrNotHeld] if not, and any other error if the check failed.
func (i *Item) Verify(ctx context.Context) error {
	if i.ctx.Err() != nil {
		return fmt.Errorf("%w: %s: %w", ErrNotHeld, i.ID, context.Cause(i.ctx))
	}
	// Include a read to make the transaction linearizable. Without any operations, the transaction
	// could be answered by a stale member.
	r, err := i.c.q.client.Txn(ctx, sdk.Txn{If: i.Guard(), Then: []sdk.Op{sdk.OpGet(i.key, sdk.WithKeysOnly())}})
	if err != nil {
		return i.c.q.describe(err)
	}
	if !r.Succeeded {
		return fmt.Errorf("%w: %s", ErrNotHeld, i.ID)
	}
	return nil
}

// Extend sets the item's remaining work time to d. It returns [ErrNotHeld] if the claim has ended.
func (i *Item) Extend(ctx context.Context, d time.Duration) error {
	if err := i.Verify(ctx); err != nil {
		return err
	}
	i.c.mu.Lock()
	defer i.c.mu.Unlock()
	if i.timer != nil && !i.timer.Stop() {
		return fmt.Errorf("%w: %s: %w", ErrNotHeld, i.ID, ErrOverdue)
	}
	i.timer = time.AfterFunc(d, i.overdue)
	return nil
}

func (i *Item) overdue() {
	i.c.spawn(func() {
		if !i.end(ErrOverdue) {
			return
		}
		for {
			s := i.state
			s.reason = "time for work was over"
			err := i.requeue(i.c.ctx, s, i.c.limit, hold.RetryDelay(i.Attempt))
			if !unresolved(err) || !retry.Sleep(i.c.ctx, 50*time.Millisecond) {
				return
			}
		}
	})
}

// end cancels the item's context and reports whether it was still active.
func (i *Item) end(cause error) bool {
	i.c.mu.Lock()
	defer i.c.mu.Unlock()
	if i.timer != nil {
		i.timer.Stop()
	}
	first := i.ctx.Err() == nil
	i.cancel(cause)
	return first
}

// forget removes the item from its consumer's list, so that Close does not requeue it.
func (i *Item) forget() {
	i.c.mu.Lock()
	defer i.c.mu.Unlock()
	delete(i.c.mu.items, i.claim())
}

// Ack deletes the item from the queue. Even if ctx has ended, Ack waits for up to a second. An
// unfinished deletion continues in the background until the session ends. Call Ack again to get the
// result.
//
// Ack returns [ErrNotHeld] if the item has been requeued in the meantime for another delivery. It
// returns sdk.ErrUnknownOutcome if the session was lost before the response arrived. In that case
// it is unknown whether this consumer or another one acked the item.
func (i *Item) Ack(ctx context.Context) error {
	i.end(ErrSettled)
	if i.ackAtMember(ctx) {
		return nil
	}
	return i.settle(ctx, &i.acking, i.ack)
}

// settle runs an ack or a nack to completion. Close waits for it.
func (i *Item) settle(ctx context.Context, d *outcome.Finalizer, how func(context.Context) error) error {
	ctx, cancel := outcome.WithDefaultTimeout(ctx)
	defer cancel()
	err := d.Do(ctx, i.c.ctx.Done(), func(ctx context.Context) error {
		defer i.c.beginWork()()
		ctx, cancel := context.WithTimeout(ctx, closeTime)
		defer cancel()
		err := how(ctx)
		// If the outcome is unknown, retry once to find it out.
		if unresolved(err) && !sdk.IsTransient(err) && ctx.Err() == nil {
			err = how(ctx)
		}
		return err
	})
	if errors.Is(err, ErrNotHeld) {
		return err
	}
	return i.c.q.describe(err)
}

func (i *Item) ack(ctx context.Context) error {
	i.ackMu.Lock()
	defer i.ackMu.Unlock()
	item := i.c.q.key(items, i.ID)
	r, doubt, err := i.c.q.settleMerged(ctx, sdk.Txn{
		If:   i.Guard(),
		Then: []sdk.Op{sdk.OpDelete(i.key), sdk.OpDelete(item)},
		Else: []sdk.Op{sdk.OpGet(item, sdk.WithKeysOnly()), sdk.OpGet(i.c.q.key(marks, i.c.marker), sdk.WithKeysOnly())},
	})
	i.doubt = i.doubt || doubt || errors.Is(err, sdk.ErrUnknownOutcome)
	if err != nil {
		return err
	}
	i.forget()
	if i.acked = i.acked || r.Succeeded; i.acked {
		return nil
	}
	if simbug.On(simbug.LateAck) {
		return nil
	}
	if gone := r.Results[0].Get.Count == 0; gone && i.doubt {
		// If the claim's lease has ended, another consumer may have claimed and acked the item.
		if r.Results[1].Get.Count == 0 {
			return outcome.Permanent(fmt.Errorf("%w: item %s was acked, but possibly by another consumer", sdk.ErrUnknownOutcome, i.ID))
		}
		i.acked = true
		return nil
	}
	return fmt.Errorf("%w: %s: acked too late", ErrNotHeld, i.ID)
}

// Nack requeues the item after the given delay, which has the same precision as [Message.Delay]. If
// this was the last attempt, the item instead becomes a dead letter with the given reason. It is
// not an error if the item was already requeued. As with Ack, the operation continues even if ctx
// has ended. It also continues after sdk.ErrNoSpace, until there is room or the consumer is closed.
// A reason that does not fit in a request is cut to 1 KiB.
func (i *Item) Nack(ctx context.Context, delay time.Duration, reason string) error {
	return i.nack(ctx, delay, reason, i.c.limit)
}

// Postpone is like [Item.Nack], but never makes a dead letter. It suits a failure that the item has
// probably not caused, such as a missing program.
func (i *Item) Postpone(ctx context.Context, delay time.Duration, reason string) error {
	return i.nack(ctx, delay, reason, 0)
}

// Fail is like [Item.Nack], but makes the item a dead letter at once. It suits a failure that no
// retry can cure, such as a malformed value.
func (i *Item) Fail(ctx context.Context, reason string) error { return i.nack(ctx, 0, reason, 1) }

func (i *Item) nack(ctx context.Context, delay time.Duration, reason string, limit int) error {
	i.end(ErrSettled)
	s := i.state
	s.reason = reason
	if reason == hold.ConnectionClosed {
		// A process that dies closes the connections of all its items, which must not return together.
		s.loseWorker(reason)
		delay += hold.SpreadDelay(rand.IntN(hold.SpreadSlots), s.losses)
	}
	requeue := func(ctx context.Context) error { return i.requeue(ctx, s, limit, delay) }
	err := i.settle(ctx, &i.nacking, requeue)
	requeued := make(chan error, 1)
	if !errors.Is(err, sdk.ErrNoSpace) || !i.c.spawn(func() { requeued <- retryWhileFull(i.c.ctx, requeue) }) {
		return err
	}
	// Slow a failing worker down, or its claims would take the last space. Do not stop it, because
	// only a success frees space.
	select {
	case err := <-requeued:
		return i.c.q.describe(err)
	case <-ctx.Done():
	case <-time.After(closeTime):
	}
	return err
}

func retryWhileFull(ctx context.Context, write func(context.Context) error) error {
	for backoff := retry.Jittered(100*time.Millisecond, 30*time.Second); ; {
		if err := write(ctx); !errors.Is(err, sdk.ErrNoSpace) && !unresolved(err) || !backoff.Wait(ctx) {
			return err
		}
	}
}

// release requeues the item without counting the attempt.
func (i *Item) release(ctx context.Context) error {
	s := i.state
	s.attempts--
	return i.requeue(ctx, s, 0, 0)
}

func (i *Item) releaseWithRetry(ctx context.Context) error {
	for {
		if err := i.release(ctx); !unresolved(err) || !retry.Sleep(ctx, 50*time.Millisecond) {
			return err
		}
	}
}

// requeue stores the item with the state s. It becomes a dead letter if it has had limit attempts,
// unless limit is 0.
func (i *Item) requeue(ctx context.Context, s state, limit int, delay time.Duration) error {
	q := i.c.q
	if simbug.On(simbug.BackAtOnce) {
		delay = 0
	}
	for {
		t := sdk.Txn{If: i.Guard(), Then: []sdk.Op{sdk.OpDelete(i.key)}}
		switch place := nextPlace(s, limit); {
		case delay > 0 && place == ready:
			lease, err := q.delayLease(ctx, delay)
			if err != nil {
				return err
			}
			marker, op := q.delayMarker(lease)
			t.Then = append(t.Then, op, sdk.OpPut(q.key(held, marker, "/", i.ID), s.encode()))
		default:
			t.Then = append(t.Then, sdk.OpPut(q.key(place, i.ID), s.encode()))
		}
		_, _, err := outcome.Txn(ctx, q.client, t)
		if errors.Is(err, sdk.ErrLeaseNotFound) {
			continue // the delay's lease has expired; get a new one
		}
		if outcome.TooLarge(err) && len(s.reason) > maxReason {
			s.shortenReason()
			continue
		}
		if err == nil {
			i.forget()
		}
		return err
	}
}

// delayLease returns a lease that delays a failed item. In a full store, it uses the reserve.
func (q *Queue) delayLease(ctx context.Context, delay time.Duration) (int64, error) {
	for {
		lease, err := q.leases.Lease(ctx, 0, delay, delayGrain)
		if errors.Is(err, sdk.ErrNoSpace) {
			reserved := sdk.WithLeaseID(keyspace.ReserveLeaseID(rand.Uint32()))
			lease, err = q.leases.Lease(ctx, 0, delay, delayGrain, reserved)
		}
		if !errors.Is(err, sdk.ErrLeaseExists) {
			return lease, err
		}
	}
}

// nextPlace returns the prefix to which an item moves after a failed attempt.
func nextPlace(s state, limit int) string {
	if limit > 0 && s.attempts >= limit {
		return dead
	}
	return ready
}
