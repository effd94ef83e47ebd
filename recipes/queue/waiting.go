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

// seats are where a consumer's goroutines wait, each at its own. In the store a seat is a key, which goes when an item is
// handed over there; each is used once.
type seats struct {
	taken     map[string]chan handover // by those who wait, and have been sent nothing yet
	last      int
	listening bool // to what is handed over
	heard     int64
	served    time.Time // when a waiter last received an item
}

// handover is what ends a wait: an item's claim, or why there is none.
type handover struct {
	claim sdk.KV
	err   error
}

const (
	// patience is how long a waiter that finds ready items leaves them to the keeper. It waits up
	// to patienceEach longer for each seat, so that the waiters do not all step in at once.
	patience     = time.Second
	patienceEach = 20 * time.Millisecond
	// busyTime is how long a consumer counts as alive after it has received an item, and how long
	// it then waits at an ordinary seat. That saves accepting each item while the queue is busy.
	busyTime = time.Second
)

// wait is one goroutine's stay at a seat.
type wait struct {
	seat     string
	over     <-chan handover
	presence *sdk.Session
	front    sdk.KV // the first ready item, if there was one
	seats    int64  // of all consumers
}

// await waits until an item is handed over. It returns no item and no error if the wait should
// continue at another seat. Only the first seat of a claim can be an ordinary one.
func (c *Consumer) await(ctx context.Context, n int, first bool) ([]*Item, error) {
	w, err := c.sitDown(ctx, first)
	if err != nil {
		return nil, err
	}
	claim, err := c.handedOver(ctx, w)
	if err != nil || claim.Key == "" {
		return nil, err
	}
	item, err := c.received(ctx, claim)
	if err != nil {
		return nil, err
	}
	some := []*Item{item}
	if n > 1 {
		more, _ := c.grab(ctx, n-1) // what keeps it from getting more will keep the next claim, too
		some = append(some, more...)
	}
	return some, nil
}

// sitDown takes a seat and puts its key.
func (c *Consumer) sitDown(ctx context.Context, first bool) (w wait, err error) {
	if w.presence, err = c.awaitPresence(ctx); err != nil {
		return w, err
	}
	if w.presence.Err() != nil {
		return w, errRetry
	}
	if w.seat, w.over, err = c.sit(first); err != nil {
		return w, err
	}
	look := strings.HasPrefix(w.seat, standby) || !c.window.crowded()
	if !look && c.waitAtMember(ctx, w.seat, w.presence.Lease()) {
		return w, nil
	}
	t := sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpCreate(c.q.at(marks, c.mark), "=", c.rev)},
		Then: []sdk.Op{sdk.OpPut(c.q.at(waiting, c.mark, "/", w.seat), nil, sdk.WithLease(w.presence.Lease()))},
	}
	if look {
		t.Then = append(t.Then, sdk.OpGet(c.q.at(ready), sdk.WithPrefix(), sdk.WithKeysOnly(), sdk.WithLimit(1)), count(c.q.at(waiting)))
	}
	r, _, err := c.q.settleMerged(ctx, t)
	switch {
	case errors.Is(err, sdk.ErrLeaseNotFound):
		w.presence.Heed(err)
		err = errRetry
	case err == nil && !r.Succeeded:
		err = c.markGone(ctx)
	}
	if err != nil {
		c.rise(w)
		return w, err
	}
	c.q.saw(r.Header.Revision)
	if look {
		w.front, _ = r.Results[1].Get.First()
		w.seats = r.Results[2].Get.Count
		c.window.expect(w.front.Key != "", w.seats > 1)
	}
	return w, nil
}

// handedOver waits for an item. If there were some already, the keeper may have stopped: then it hands them out itself.
// It returns an empty claim when the time at an ordinary seat is over.
func (c *Consumer) handedOver(ctx context.Context, w wait) (sdk.KV, error) {
	if len(w.over) > 0 { // the member's reply had the item, so no timer is needed
		return c.collect(w, <-w.over)
	}
	var late, idle <-chan time.Time
	later := func() <-chan time.Time { return time.After(patience + rand.N(time.Duration(w.seats)*patienceEach+1)) }
	if !strings.HasPrefix(w.seat, standby) {
		idle = time.After(busyTime)
	} else if w.front.Key != "" {
		late = later()
	}
	for {
		select {
		case h := <-w.over:
			return c.collect(w, h)
		case <-late:
			if c.q.substitute(ctx, &w.front) {
				late = later()
			}
		case <-idle:
			if idle = nil; c.vacate(w.seat) != nil {
				c.clear(w)
				return sdk.KV{}, nil
			}
		case <-w.presence.Done():
			c.rise(w)
			return sdk.KV{}, errRetry
		case <-ctx.Done():
			c.rise(w)
			return sdk.KV{}, context.Cause(ctx)
		}
	}
}

// collect returns what has ended a wait, and deletes the seat if that is not an item.
func (c *Consumer) collect(w wait, h handover) (sdk.KV, error) {
	if h.err != nil {
		c.clear(w)
	}
	return h.claim, h.err
}

// sit takes a seat, whose key has yet to be put.
func (c *Consumer) sit(first bool) (seat string, over <-chan handover, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return "", nil, ErrClosed
	}
	s := &c.mu.seats
	if !s.listening {
		s.listening = true
		if s.heard == 0 {
			s.heard = c.rev // nothing was handed over before
		}
		heard := s.heard
		c.wg.Go(func() { c.listen(heard) })
	}
	s.last++
	if seat = strconv.Itoa(s.last); !first || time.Since(s.served) >= busyTime {
		seat = standby + seat
	}
	ch := make(chan handover, 1)
	s.taken[seat] = ch
	return seat, ch, nil
}

// vacate gives who is to be sent what ends the wait at a seat; nil if nobody waits there, or was sent something.
func (c *Consumer) vacate(seat string) chan<- handover {
	c.mu.Lock()
	defer c.mu.Unlock()
	ch := c.mu.seats.taken[seat]
	delete(c.mu.seats.taken, seat)
	return ch
}

// rise gives up a seat whose key may stand, and gives back what was handed over there.
func (c *Consumer) rise(w wait) {
	if c.vacate(w.seat) == nil {
		if h := <-w.over; h.err == nil {
			c.unseen(h.claim)
			return
		}
	}
	c.clear(w)
}

// clear deletes the key of a seat without keeping anybody. What is handed over meanwhile is given back.
//
//nolint:contextcheck // it lasts as long as the consumer
func (c *Consumer) clear(w wait) {
	c.spawn(func() { // else Close does it
		ctx, cancel := waitqueue.Join(c.ctx, w.presence)
		defer cancel()
		t := sdk.Txn{Then: []sdk.Op{sdk.OpDelete(c.q.at(waiting, c.mark, "/", w.seat))}}
		if _, err := outcome.Retry(ctx, func() (sdk.TxnResult, error) { return c.q.merger.txn(ctx, t) }); err != nil && ctx.Err() == nil {
			c.dropPresence()
		}
	})
}
