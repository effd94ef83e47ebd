package queue

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/dispatch"
	"github.com/musterhq/muster/recipes/internal/settle"
	"github.com/musterhq/muster/sdk"
)

// write asks the member to execute r. If the member declines, it runs the equivalent transaction
// that txn returns. A result that has succeeded may lack the results of the operations.
func (q *Queue) write(ctx context.Context, r dispatch.Request, txn func() sdk.Txn) (sdk.TxnResult, error) {
	if !q.strict {
		res, err := q.member.Do(ctx, r)
		if !errors.Is(err, dispatch.ErrDeclined) {
			return sdk.TxnResult{Header: sdk.Header{Revision: res.Rev}, Succeeded: err == nil}, err
		}
	}
	return q.merger.txn(ctx, txn())
}

// waitAtMember asks the member for an item or, failing that, to write the key of a seat. It reports
// whether the member took the request. An item reaches the waiter through the seat.
//
//nolint:contextcheck // a lost reply is resolved for as long as the consumer lasts
func (c *Consumer) waitAtMember(ctx context.Context, seat string, lease int64) bool {
	if c.q.strict {
		return false
	}
	c.dispatched.Store(true)
	seen, _ := c.q.known()
	r, err := c.q.member.Do(ctx, dispatch.Request{Kind: dispatch.Wait, ID: seat, Owner: c.mark, Rev: c.rev, Lease: lease, Seen: seen})
	switch {
	case errors.Is(err, dispatch.ErrDeclined):
		return false
	case err != nil:
		c.spawn(func() { c.deliver(seat, c.resolveWait(seat)) }) // else Close gives the item back
		return true
	}
	c.q.saw(r.Rev)
	if r.ID != "" {
		c.mu.Lock()
		c.mu.seats.served = time.Now()
		c.mu.Unlock()
		c.deliver(seat, handover{claim: sdk.KV{Key: c.claimedAt(seat) + r.ID, Value: r.Value, ModRevision: r.Rev}})
	}
	return true
}

// claimedAt returns the prefix of the claim that the member makes for a wait.
func (c *Consumer) claimedAt(seat string) string {
	return c.q.at(held, c.mark, "/", accepted, seat, handed)
}

// fence returns an operation after which no member can execute the consumer's earlier waits.
func (c *Consumer) fence() sdk.Op {
	mark := c.q.at(marks, c.mark)
	return sdk.OpTxn(sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpCreate(mark, "=", c.rev)},
		Then: []sdk.Op{sdk.OpPut(mark, nil, sdk.WithLease(c.session.Lease()))},
	})
}

// resolveWait returns the item that was claimed for a wait whose reply was lost, or errRetry.
func (c *Consumer) resolveWait(seat string) handover {
	t := sdk.Txn{Then: []sdk.Op{c.fence(), sdk.OpGet(c.claimedAt(seat), sdk.WithPrefix())}}
	r, _, err := settle.WaitTxn(c.ctx, c.q.client, t)
	if err != nil {
		return handover{err: err}
	}
	c.q.saw(r.Header.Revision)
	if claim, ok := r.Results[1].Get.First(); ok {
		return handover{claim: claim}
	}
	return handover{err: errRetry}
}
