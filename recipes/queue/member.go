package queue

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/client/dispatch"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// putPlain commits a batch that has one short item and writes only that item's keys. It tries the
// member's dispatch stream first, and falls back to a transaction.
func (q *Queue) putPlain(ctx context.Context, b *batch) (sdk.TxnResult, error) {
	if !q.strict {
		r, err := q.member.Do(ctx, dispatch.Request{Kind: dispatch.Put, ID: b.ids[0], Value: b.state})
		if !errors.Is(err, dispatch.ErrDeclined) {
			return sdk.TxnResult{Header: sdk.Header{Revision: r.Rev}, Succeeded: err == nil}, err
		}
	}
	return q.merger.txn(ctx, b.txn)
}

// ackAtMember asks the cluster member to acknowledge the item. It returns true only if the
// acknowledgement is known to have succeeded.
func (i *Item) ackAtMember(ctx context.Context) bool {
	q := i.c.q
	if q.strict || !i.ackMu.TryLock() {
		return false
	}
	defer i.ackMu.Unlock()
	if i.acked || i.doubt {
		return i.acked
	}
	defer i.c.beginWork()()
	_, err := q.member.Do(ctx, dispatch.Request{Kind: dispatch.Ack, ID: i.ID, Owner: i.key[len(q.prefix)+len(held):], Rev: i.rev})
	if i.acked, i.doubt = err == nil, errors.Is(err, sdk.ErrUnknownOutcome); i.acked {
		i.forget()
	}
	return i.acked
}

// waitAtMember asks the cluster member to wait for an item on the consumer's behalf, and reports
// whether the member accepted the request. The member either claims an item at once or writes the
// key of the wait slot. In both cases the item is delivered through the slot.
//
//nolint:contextcheck // a lost reply is resolved for as long as the consumer lasts
func (c *Consumer) waitAtMember(ctx context.Context, slot string, lease int64) bool {
	if c.q.strict {
		return false
	}
	c.dispatched.Store(true)
	seen, _ := c.q.lastRevision()
	r, err := c.q.member.Do(ctx, dispatch.Request{Kind: dispatch.Wait, ID: slot, Owner: c.marker, Rev: c.rev, Lease: lease, Seen: seen})
	switch {
	case errors.Is(err, dispatch.ErrDeclined):
		return false
	case err != nil:
		// The reply was lost, so find out in the background whether an item was claimed. If the
		// consumer is already closed, Close releases any such item.
		c.spawn(func() { c.deliver(slot, c.resolveWait(slot)) })
		return true
	}
	c.q.observeRevision(r.Rev)
	if r.ID != "" {
		c.mu.Lock()
		c.mu.slots.served = time.Now()
		c.mu.Unlock()
		c.deliver(slot, assignment{claim: sdk.KV{Key: c.claimedAt(slot) + r.ID, Value: r.Value, ModRevision: r.Rev}})
	}
	return true
}

// claimedAt returns the prefix of the key that the member writes when it claims an item for the
// given wait slot.
func (c *Consumer) claimedAt(slot string) string {
	return c.q.key(held, c.marker, "/", accepted, slot, handed)
}

// fence returns an operation that rewrites the consumer's lease marker. Once the marker is
// rewritten, members reject any wait or claim request that the consumer sent earlier.
func (c *Consumer) fence() sdk.Op {
	marker := c.q.key(marks, c.marker)
	return sdk.OpTxn(sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpCreate(marker, "=", c.rev)},
		Then: []sdk.Op{sdk.OpPut(marker, nil, sdk.WithLease(c.session.Lease()))},
	})
}

// resolveWait finds the outcome of a Wait request whose reply was lost. It returns the item that
// the request claimed, or errRetry.
func (c *Consumer) resolveWait(slot string) assignment {
	t := sdk.Txn{Then: []sdk.Op{c.fence(), sdk.OpGet(c.claimedAt(slot), sdk.WithPrefix())}}
	r, _, err := outcome.WaitTxn(c.ctx, c.q.client, t)
	if err != nil {
		return assignment{err: err}
	}
	c.q.observeRevision(r.Header.Revision)
	if claim, ok := r.Results[1].Get.First(); ok {
		return assignment{claim: claim}
	}
	return assignment{err: errRetry}
}
