package queue

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// waitSlots tracks a consumer's waiting goroutines. Each has a slot of its own, which is used once.
// In the store a slot is a key, which is deleted when an item is assigned to it.
type waitSlots struct {
	taken     map[string]chan assignment // the allocated slots that are still waiting for an item
	last      int
	listening bool // Consumer.listen is running
	heard     int64
	served    time.Time // when a waiter last received an item
}

type assignment struct {
	claim sdk.KV
	err   error
}

const (
	// takeoverDelay is how long a waiter that sees ready items waits for the dispatcher to assign
	// them. After that, the waiter assigns them itself. A random delay of up to
	// takeoverDelayPerSlot per wait slot is added, so that the waiters do not all take over at
	// once.
	takeoverDelay        = time.Second
	takeoverDelayPerSlot = 20 * time.Millisecond
	// busyTime is how long a consumer is assumed to be alive after it has received an item. During
	// that time, the consumer waits at a regular slot. Afterwards it waits at a standby slot, where
	// it must confirm each assigned item with an extra write.
	busyTime = time.Second
)

type wait struct {
	slot     string
	result   <-chan assignment
	presence *sdk.Session
	front    sdk.KV // the first ready item, if there was one
	slots    int64  // number of wait slots across all consumers
}

// await blocks until an item is assigned to the caller. If it returns no item and no error, the
// caller should wait again at a new slot. Only the first wait of a Claim call can use a regular
// slot. Later waits use standby slots (see the constant standby).
func (c *Consumer) await(ctx context.Context, n int, first bool) ([]*Item, error) {
	w, err := c.beginWait(ctx, first)
	if err != nil {
		return nil, err
	}
	claim, err := c.awaitAssignment(ctx, w)
	if err != nil || claim.Key == "" {
		return nil, err
	}
	item, err := c.receiveItem(ctx, claim)
	if err != nil {
		return nil, err
	}
	some := []*Item{item}
	if n > 1 {
		more, _ := c.claimReady(ctx, n-1) // a persistent error is reported by the next claim
		some = append(some, more...)
	}
	return some, nil
}

// beginWait allocates a wait slot and writes the slot's key to the store.
func (c *Consumer) beginWait(ctx context.Context, first bool) (w wait, err error) {
	if w.presence, err = c.awaitPresence(ctx); err != nil {
		return w, err
	}
	if w.presence.Err() != nil {
		return w, errRetry
	}
	if w.slot, w.result, err = c.addSlot(first); err != nil {
		return w, err
	}
	look := strings.HasPrefix(w.slot, standby) || !c.window.isContended()
	if !look && c.waitAtMember(ctx, w.slot, w.presence.Lease()) {
		return w, nil
	}
	t := sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpCreate(c.q.key(marks, c.marker), "=", c.rev), c.q.notPaused()},
		Then: []sdk.Op{sdk.OpPut(c.q.key(waiting, c.marker, "/", w.slot), nil, sdk.WithLease(w.presence.Lease()))},
		Else: []sdk.Op{c.q.readPause()},
	}
	if look {
		t.Then = append(t.Then, sdk.OpGet(c.q.key(ready), sdk.WithPrefix(), sdk.WithKeysOnly(), sdk.WithLimit(1)), count(c.q.key(waiting)))
	}
	r, _, err := c.q.settleMerged(ctx, t)
	switch {
	case errors.Is(err, sdk.ErrLeaseNotFound):
		w.presence.Heed(err)
		err = errRetry
	case err == nil && !r.Succeeded && c.notePause(r.Results[0].Get):
		err = errRetry
	case err == nil && !r.Succeeded:
		err = c.markerError(ctx)
	}
	if err != nil {
		c.cancelWait(w)
		return w, err
	}
	c.q.observeRevision(r.Header.Revision)
	if look {
		w.front, _ = r.Results[1].Get.First()
		w.slots = r.Results[2].Get.Count
		c.window.expect(w.front.Key != "", w.slots > 1)
	}
	return w, nil
}

// awaitAssignment waits until an item is assigned to the slot. If ready items stay unassigned, the
// dispatcher may have stalled, so awaitAssignment assigns them itself. If the wait at a regular
// slot times out, it returns an empty KV.
func (c *Consumer) awaitAssignment(ctx context.Context, w wait) (sdk.KV, error) {
	if len(w.result) > 0 { // the item was assigned in the member's reply, so no timer is needed
		return c.collect(w, <-w.result)
	}
	var late, idle <-chan time.Time
	later := func() <-chan time.Time {
		return time.After(takeoverDelay + rand.N(time.Duration(w.slots)*takeoverDelayPerSlot+1))
	}
	if !strings.HasPrefix(w.slot, standby) {
		idle = time.After(busyTime)
	} else if w.front.Key != "" {
		late = later()
	}
	for {
		select {
		case h := <-w.result:
			return c.collect(w, h)
		case <-late:
			if c.q.substitute(ctx, &w.front) {
				late = later()
			}
		case <-idle:
			idle = nil
			if c.removeSlot(w.slot) != nil {
				c.deleteSlotKey(w)
				return sdk.KV{}, nil
			}
		case <-w.presence.Done():
			c.cancelWait(w)
			return sdk.KV{}, errRetry
		case <-ctx.Done():
			c.cancelWait(w)
			return sdk.KV{}, context.Cause(ctx)
		}
	}
}

// collect returns the result of a wait, and deletes the slot's key after an error.
func (c *Consumer) collect(w wait, h assignment) (sdk.KV, error) {
	if h.err != nil {
		c.deleteSlotKey(w)
	}
	return h.claim, h.err
}

// addSlot allocates a wait slot in memory, without writing the slot's key to the store.
func (c *Consumer) addSlot(first bool) (slot string, over <-chan assignment, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return "", nil, ErrClosed
	}
	s := &c.mu.slots
	if !s.listening {
		s.listening = true
		if s.heard == 0 {
			// No item has been assigned yet. An older revision would make the member search its
			// history, once for each consumer.
			s.heard, _ = c.q.lastRevision()
		}
		heard := s.heard
		c.wg.Go(func() { c.listen(heard) })
	}
	s.last++
	slot = strconv.Itoa(s.last)
	if !first || time.Since(s.served) >= busyTime {
		slot = standby + slot
	}
	ch := make(chan assignment, 1)
	s.taken[slot] = ch
	return slot, ch, nil
}

// removeSlot unregisters a slot and returns its channel, or nil if it was already removed.
func (c *Consumer) removeSlot(slot string) chan<- assignment {
	c.mu.Lock()
	defer c.mu.Unlock()
	ch := c.mu.slots.taken[slot]
	delete(c.mu.slots.taken, slot)
	return ch
}

// cancelWait gives up a slot whose key may exist, and releases any item that was assigned to it.
func (c *Consumer) cancelWait(w wait) {
	if c.removeSlot(w.slot) == nil {
		if h := <-w.result; h.err == nil {
			c.releaseClaim(h.claim)
			return
		}
	}
	c.deleteSlotKey(w)
}

// deleteSlotKey deletes a slot's key in the background. An item that is assigned meanwhile is
// released.
//
//nolint:contextcheck // it lasts as long as the consumer
func (c *Consumer) deleteSlotKey(w wait) {
	// If the consumer is already closed, this function does not run, and Close deletes the key.
	c.spawn(func() {
		ctx, cancel := waitqueue.Join(c.ctx, w.presence)
		defer cancel()
		t := sdk.Txn{Then: []sdk.Op{sdk.OpDelete(c.q.key(waiting, c.marker, "/", w.slot))}}
		if _, err := outcome.Retry(ctx, func() (sdk.TxnResult, error) { return c.q.merger.txn(ctx, t) }); err != nil && ctx.Err() == nil {
			c.dropPresence()
		}
	})
}
