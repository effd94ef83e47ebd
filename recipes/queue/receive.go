package queue

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// receiveItem returns the Item for a claim that was assigned to this consumer. It releases the item
// if its value cannot be read.
func (c *Consumer) receiveItem(ctx context.Context, claim sdk.KV) (*Item, error) {
	s, err := decode(claim)
	if err != nil {
		return nil, err
	}
	item := c.newItem(s, claim)
	for far := s.external; far; {
		r, err := c.q.client.Get(ctx, c.q.key(items, item.ID))
		kv, _ := r.First()
		if err == nil {
			item.Value, far = kv.Value, false
		} else if !sdk.IsTransient(err) || !retry.Sleep(ctx, 50*time.Millisecond) {
			c.releaseAsync(item)
			return nil, err
		}
	}
	return item, nil
}

// releaseClaim releases a claim that was assigned to this consumer when no goroutine is waiting for
// it.
func (c *Consumer) releaseClaim(claim sdk.KV) {
	if s, err := decode(claim); err == nil {
		c.releaseAsync(c.newItem(s, claim))
	}
}

func (c *Consumer) releaseAsync(item *Item) {
	item.end(ErrSettled)
	// If the consumer is already closed, spawn does nothing, and Close releases the item.
	c.spawn(func() {
		if item.releaseWithRetry(c.ctx) != nil && c.ctx.Err() == nil {
			c.dropPresence()
		}
	})
}

// listen watches for claims that are assigned after the given revision, and routes them to their
// waiters. It runs from the consumer's first wait until Close.
func (c *Consumer) listen(heard int64) {
	from := c.q.key(held, c.marker, "/", handed)
	for {
		err := c.follow(from, &heard)
		if errors.Is(err, sdk.ErrCompacted) {
			var r sdk.GetResult
			if r, err = c.q.client.Get(c.ctx, from, sdk.WithPrefix()); err == nil {
				for _, kv := range r.KVs {
					if kv.ModRevision > heard {
						c.routeClaim(kv)
					}
				}
				heard = r.Header.Revision
			}
		}
		if over := c.terminalError(c.ctx, err); over != nil {
			c.failWaiters(heard, over)
			return
		}
		retry.Sleep(c.ctx, 50*time.Millisecond)
	}
}

func (c *Consumer) follow(from string, heard *int64) error {
	for b, err := range c.q.client.Watch(c.ctx, from, sdk.WithPrefix(), sdk.WithRev(*heard+1), sdk.WithFilterDelete()) {
		if err != nil {
			return err
		}
		for _, e := range b.Events {
			c.routeClaim(e.KV)
		}
		*heard = b.Events[len(b.Events)-1].KV.ModRevision
	}
	return context.Cause(c.ctx)
}

// routeClaim delivers a claim to the goroutine that waits at the claim's slot. If no goroutine
// waits there, it releases the claim.
func (c *Consumer) routeClaim(claim sdk.KV) {
	slot, _, _ := strings.Cut(claim.Key[len(dir(claim.Key))+len(handed):], handed)
	c.mu.Lock()
	_, awaited := c.mu.slots.taken[slot]
	c.mu.slots.served = time.Now()
	c.mu.Unlock()
	if awaited && strings.HasPrefix(slot, standby) {
		// If the consumer is already closed, spawn does nothing, and Close releases the item.
		c.spawn(func() { c.deliver(slot, c.accept(slot, claim)) })
	} else {
		c.deliver(slot, assignment{claim: claim})
	}
}

func (c *Consumer) deliver(slot string, h assignment) {
	if ch := c.removeSlot(slot); ch != nil {
		ch <- h
	} else if h.err == nil {
		c.releaseClaim(h.claim)
	}
}

// accept turns an offer into a claim, unless the dispatcher has withdrawn the offer. If the
// queue has been paused, it releases the item.
//
//nolint:contextcheck // it lasts as long as the consumer
func (c *Consumer) accept(slot string, offer sdk.KV) assignment {
	name := accepted + slot[len(standby):]
	if c.q.strict {
		name = acceptedAt + strconv.FormatInt(offer.ModRevision, 10)
	}
	key := c.q.key(held, c.marker, "/", name, handed, base(offer.Key))
	t := sdk.Txn{
		If: []sdk.Cmp{
			sdk.CmpMod(offer.Key, "=", offer.ModRevision), sdk.CmpCreate(c.q.key(marks, c.marker), "=", c.rev),
			c.q.notPaused(),
		},
		Then: []sdk.Op{sdk.OpPut(key, offer.Value), sdk.OpDelete(offer.Key)},
		Else: []sdk.Op{sdk.OpGet(key), c.q.readPause()},
	}
	// Finish renaming the item's key even if the consumer is closed meanwhile, so that Close finds
	// the item under its final key.
	ctx, cancel := ctxutil.Context(c.ctx, ctxutil.Grace)
	defer cancel()
	r, err := outcome.Retry(ctx, func() (sdk.TxnResult, error) { return c.q.merger.txn(ctx, t) })
	switch {
	case err != nil:
		c.releaseClaim(offer)
		return assignment{err: err}
	case r.Succeeded:
		return assignment{claim: sdk.KV{Key: key, Value: offer.Value, ModRevision: r.Header.Revision}}
	}
	if claim, ok := r.Results[0].Get.First(); ok { // an earlier try succeeded
		return assignment{claim: claim}
	}
	if c.notePause(r.Results[1].Get) {
		c.releaseClaim(offer)
	}
	return assignment{err: errRetry}
}

// failWaiters makes every waiting call fail with err. It is called after the goroutine that listens
// for claims has stopped.
func (c *Consumer) failWaiters(heard int64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := &c.mu.slots
	s.listening, s.heard = false, heard
	for _, ch := range s.taken {
		ch <- assignment{err: err}
	}
	clear(s.taken)
}
