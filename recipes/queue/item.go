package queue

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/internal/simbug"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Item is a claimed item. Ack it when it is done, or Nack it.
type Item struct {
	ID    string
	Value []byte
	// Attempt counts from 1.
	Attempt int
	// Put is when it was put, by its producer's clock.
	Put time.Time

	c      *Consumer
	state  state
	key    string // the claim
	rev    int64  // its revision
	second bool   // the consumer had an item of this claim already
	ctx    context.Context
	cancel context.CancelCauseFunc
	timer  *time.Timer // ends the time for work; nil if there is no end

	acking, nacking outcome.Duty

	ackMu        sync.Mutex // held during an attempt to ack
	acked, doubt bool       // an attempt succeeded, or may have
}

// claimID tells a claim from all others.
type claimID struct {
	key string
	rev int64
}

func (i *Item) claim() claimID { return claimID{i.key, i.rev} }

// claimed adds an item to some, made of the place that it was claimed from, and of what is under items/ if its value is there.
// A call whose answer is lost can't tell its claim from that of another call of the same consumer, so the first to come here has it.
func (c *Consumer) claimed(some []*Item, place sdk.KV, far *sdk.GetResult, rev int64) []*Item {
	s, _ := decode(place) // it was decoded before it was claimed
	s.attempts++
	item := c.own(s, sdk.KV{Key: c.q.at(held, c.mark, "/", base(place.Key)), ModRevision: rev})
	if item.second {
		item.end(ErrSettled)
		return some
	}
	if s.far {
		kv, _ := far.First()
		item.Value = kv.Value
	}
	return append(some, item)
}

// own makes an item of its claim.
func (c *Consumer) own(s state, claim sdk.KV) *Item {
	item := &Item{
		ID: base(claim.Key), Value: s.value, Attempt: s.attempts, Put: s.put,
		c: c, state: s, key: claim.Key, rev: claim.ModRevision,
	}
	item.ctx, item.cancel = c.session.Derive()
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, item.second = c.mu.items[item.claim()]; item.second {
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

// Context ends when the item can no longer be relied on to be one's own: at the session's local deadline, before the lease
// can end (cause sdk.ErrSessionLost), after the time for work (ErrOverdue), or with Ack or Nack (ErrSettled). Work under
// it.
func (i *Item) Context() context.Context { return i.ctx }

// Token is greater than that of every earlier claim of this item.
func (i *Item) Token() sdk.Token {
	var offered int64
	if _, err := fmt.Sscanf(i.key[len(dir(i.key)):], acceptedAt+"%d"+handed, &offered); err == nil {
		return sdk.Token{Revision: offered}
	}
	return sdk.Token{Revision: i.rev}
}

// Guard gives the compares to put into a transaction's If, so that it does nothing once the item was given back.
func (i *Item) Guard() []sdk.Cmp { return []sdk.Cmp{sdk.CmpMod(i.key, "=", i.rev)} }

// Verify asks the quorum whether the item is still held: nil, ErrNotHeld, or why it can't tell.
func (i *Item) Verify(ctx context.Context) error {
	if i.ctx.Err() != nil {
		return fmt.Errorf("%w: %s: %w", ErrNotHeld, i.ID, context.Cause(i.ctx))
	}
	// The read makes it a transaction that has to be current: one without operations may be answered by a stale member.
	r, err := i.c.q.client.Txn(ctx, sdk.Txn{If: i.Guard(), Then: []sdk.Op{sdk.OpGet(i.key, sdk.WithKeysOnly())}})
	if err != nil {
		return i.c.q.describe(err)
	}
	if !r.Succeeded {
		return fmt.Errorf("%w: %s", ErrNotHeld, i.ID)
	}
	return nil
}

// Extend gives the item d of time for work from now on, if it is still held.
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

// overdue takes the item away from whoever works at it.
func (i *Item) overdue() {
	i.c.spawn(func() {
		if !i.end(ErrOverdue) {
			return
		}
		for {
			err := i.giveBack(i.c.ctx, 0, "time for work was over", true)
			if !unresolved(err) || !retry.Sleep(i.c.ctx, 50*time.Millisecond) {
				return
			}
		}
	})
}

// end ends the item's context; false if that had been done.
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

// settled takes the item off the list of what Close gives back.
func (i *Item) settled() {
	i.c.mu.Lock()
	defer i.c.mu.Unlock()
	delete(i.c.mu.items, i.claim())
}

// Ack removes the item for good, also if ctx has ended: then it waits for a second at most, and what is left goes on in the
// background until the session ends; call it again to learn what came of it. ErrNotHeld: the item had been given back, so it
// was or will be done again. sdk.ErrUnknownOutcome: the item is done, but the session was lost before the answer came, and
// another consumer may have acked it.
func (i *Item) Ack(ctx context.Context) error {
	i.end(ErrSettled)
	if i.ackAtMember(ctx) {
		return nil
	}
	return i.settle(ctx, &i.acking, i.ack)
}

// settle has the item's fate decided, which Close waits for.
func (i *Item) settle(ctx context.Context, d *outcome.Duty, how func(context.Context) error) error {
	ctx, cancel := outcome.Patient(ctx)
	defer cancel()
	err := d.Do(ctx, i.c.ctx.Done(), func(ctx context.Context) error {
		defer i.c.awaited()()
		ctx, cancel := context.WithTimeout(ctx, closeTime)
		defer cancel()
		err := how(ctx)
		if unresolved(err) && !sdk.IsTransient(err) && ctx.Err() == nil { // the duty would end in doubt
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
	item := i.c.q.at(items, i.ID)
	r, doubt, err := i.c.q.settleMerged(ctx, sdk.Txn{
		If:   i.Guard(),
		Then: []sdk.Op{sdk.OpDelete(i.key), sdk.OpDelete(item)},
		Else: []sdk.Op{sdk.OpGet(item, sdk.WithKeysOnly()), sdk.OpGet(i.c.q.at(marks, i.c.mark), sdk.WithKeysOnly())},
	})
	i.doubt = i.doubt || doubt || errors.Is(err, sdk.ErrUnknownOutcome)
	if err != nil {
		return err
	}
	i.settled()
	if i.acked = i.acked || r.Succeeded; i.acked {
		return nil
	}
	if simbug.On(simbug.LateAck) {
		return nil
	}
	if gone := r.Results[0].Get.Count == 0; gone && i.doubt {
		if r.Results[1].Get.Count == 0 { // the claim's lease is over: others could have the item
			return outcome.Final(fmt.Errorf("%w: %s is done, by this consumer or another", sdk.ErrUnknownOutcome, i.ID))
		}
		i.acked = true
		return nil
	}
	return fmt.Errorf("%w: %s: acked too late", ErrNotHeld, i.ID)
}

// Nack gives the item back, to be claimed again after delay, for a reason that a dead letter will tell. The delay is as
// exact as that of a Message. It is no error if the item had been given back already. As Ack does, it goes on if ctx has ended.
func (i *Item) Nack(ctx context.Context, delay time.Duration, reason string) error {
	i.end(ErrSettled)
	return i.settle(ctx, &i.nacking, func(ctx context.Context) error { return i.giveBack(ctx, delay, reason, true) })
}

// release gives the item back as if it had not been claimed.
func (i *Item) release(ctx context.Context) error { return i.giveBack(ctx, 0, i.state.reason, false) }

// insistOnRelease is like release, but waits through an outage.
func (i *Item) insistOnRelease(ctx context.Context) error {
	for {
		if err := i.release(ctx); !unresolved(err) || !retry.Sleep(ctx, 50*time.Millisecond) {
			return err
		}
	}
}

func (i *Item) giveBack(ctx context.Context, delay time.Duration, reason string, counts bool) error {
	q, s := i.c.q, i.state
	s.reason = reason
	if simbug.On(simbug.BackAtOnce) {
		delay = 0
	}
	limit := i.c.limit
	if !counts {
		s.attempts, limit = s.attempts-1, 0
	}
	for {
		t := sdk.Txn{If: i.Guard(), Then: []sdk.Op{sdk.OpDelete(i.key)}}
		switch place := after(s, limit); {
		case delay > 0 && place == ready:
			mark, op, err := q.delay(ctx, delay)
			if err != nil {
				return err
			}
			t.Then = append(t.Then, op, sdk.OpPut(q.at(held, mark, "/", i.ID), s.encode()))
		default:
			t.Then = append(t.Then, sdk.OpPut(q.at(place, i.ID), s.encode()))
		}
		_, _, err := outcome.Txn(ctx, q.client, t)
		if errors.Is(err, sdk.ErrLeaseNotFound) {
			continue // the delay's time was over: take another
		}
		if err == nil {
			i.settled()
		}
		return err
	}
}

// after is where an item goes after an attempt.
func after(s state, limit int) string {
	if limit > 0 && s.attempts >= limit {
		return dead
	}
	return ready
}
