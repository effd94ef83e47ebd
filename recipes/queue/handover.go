package queue

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/ctxutil"
	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// received makes an item of what was handed over, and gives it back if its value can't be read.
func (c *Consumer) received(ctx context.Context, claim sdk.KV) (*Item, error) {
	s, err := decode(claim)
	if err != nil {
		return nil, err
	}
	item := c.own(s, claim)
	for far := s.far; far; {
		r, err := c.q.client.Get(ctx, c.q.at(items, item.ID))
		if kv, _ := r.First(); err == nil {
			item.Value, far = kv.Value, false
		} else if !outcome.Passing(err) || !retry.Sleep(ctx, 50*time.Millisecond) {
			c.returned(item)
			return nil, err
		}
	}
	return item, nil
}

// unseen gives back what was handed over to nobody.
func (c *Consumer) unseen(claim sdk.KV) {
	if s, err := decode(claim); err == nil {
		c.returned(c.own(s, claim))
	}
}

// returned gives back an item that nobody has seen, without keeping anybody.
func (c *Consumer) returned(item *Item) {
	item.end(ErrSettled)
	c.spawn(func() { // else Close does it
		if item.insistOnRelease(c.ctx) != nil && c.ctx.Err() == nil {
			c.dropPresence()
		}
	})
}

// listen passes on what is handed over after a revision, from the first wait until Close.
func (c *Consumer) listen(heard int64) {
	from := c.q.at(held, c.mark, "/", handed)
	for {
		err := c.follow(from, &heard)
		if errors.Is(err, sdk.ErrCompacted) {
			var r sdk.GetResult
			if r, err = c.q.client.Get(c.ctx, from, sdk.WithPrefix()); err == nil {
				for _, kv := range r.KVs {
					if kv.ModRevision > heard {
						c.pass(kv)
					}
				}
				heard = r.Header.Revision
			}
		}
		if over := c.over(c.ctx, err); over != nil {
			c.deaf(heard, over)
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
			c.pass(e.KV)
		}
		*heard = b.Events[len(b.Events)-1].KV.ModRevision
	}
	return context.Cause(c.ctx)
}

// pass gives a claim to who waits where it was handed over, or back if nobody does.
func (c *Consumer) pass(claim sdk.KV) {
	seat, _, _ := strings.Cut(claim.Key[len(dir(claim.Key))+len(handed):], handed)
	c.mu.Lock()
	_, awaited := c.mu.seats.taken[seat]
	c.mu.seats.served = time.Now()
	c.mu.Unlock()
	if awaited && strings.HasPrefix(seat, standby) {
		c.spawn(func() { c.deliver(seat, c.accept(seat, claim)) }) // else Close gives it back
	} else {
		c.deliver(seat, handover{claim: claim})
	}
}

func (c *Consumer) deliver(seat string, h handover) {
	if ch := c.vacate(seat); ch != nil {
		ch <- h
	} else if h.err == nil {
		c.unseen(h.claim)
	}
}

// accept turns an offer into a claim, unless the keeper has withdrawn it.
//
//nolint:contextcheck // it lasts as long as the consumer
func (c *Consumer) accept(seat string, offer sdk.KV) handover {
	name := accepted + seat[len(standby):]
	if c.q.strict {
		name = acceptedAt + strconv.FormatInt(offer.ModRevision, 10)
	}
	key := c.q.at(held, c.mark, "/", name, handed, base(offer.Key))
	t := sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(offer.Key, "=", offer.ModRevision), sdk.CmpCreate(c.q.at(marks, c.mark), "=", c.rev)},
		Then: []sdk.Op{sdk.OpPut(key, offer.Value), sdk.OpDelete(offer.Key)},
		Else: []sdk.Op{sdk.OpGet(key)},
	}
	ctx, cancel := ctxutil.Context(c.ctx, ctxutil.Grace) // Close must find the item under its final name
	defer cancel()
	r, err := outcome.Retry(ctx, func() (sdk.TxnResult, error) { return c.q.merger.txn(ctx, t) })
	switch {
	case err != nil:
		c.unseen(offer)
		return handover{err: err}
	case r.Succeeded:
		return handover{claim: sdk.KV{Key: key, Value: offer.Value, ModRevision: r.Header.Revision}}
	}
	if claim, ok := r.Results[0].Get.First(); ok { // an earlier attempt was executed
		return handover{claim: claim}
	}
	return handover{err: errRetry}
}

// deaf tells all who wait that nothing more is heard.
func (c *Consumer) deaf(heard int64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := &c.mu.seats
	s.listening, s.heard = false, heard
	for _, ch := range s.taken {
		ch <- handover{err: err}
	}
	clear(s.taken)
}
