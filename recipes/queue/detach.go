package queue

import (
	"context"
	"fmt"

	"github.com/musterhq/muster/sdk"
)

// Detach closes the item's consumer, but leaves the item claimed for as long as the session's lease lives. Any process that has the lease
// can then finish the item through [Queue.Resume].
func (i *Item) Detach() {
	i.c.mu.Lock()
	i.c.mu.kept = i.key
	i.c.mu.Unlock()
	i.c.Close()
}

// Resume returns an item that was detached under the session's lease, or ErrNotHeld. The item
// keeps the limit of attempts that it was claimed with, unless q has [WithMaxAttempts].
func (q *Queue) Resume(ctx context.Context, s *sdk.Session, id string) (*Item, error) {
	claims := q.at(held, working, fmt.Sprintf("%x-", s.Lease()))
	r, err := q.client.Txn(ctx, sdk.Txn{Then: []sdk.Op{sdk.OpGet(claims, sdk.WithPrefix()), sdk.OpGet(q.at(items, id))}})
	if err != nil {
		return nil, q.describe(err)
	}
	for _, claim := range r.Results[0].Get.KVs {
		if base(claim.Key) != id {
			continue
		}
		state, err := decode(claim)
		if err != nil {
			return nil, err
		}
		c := &Consumer{q: q, session: s, ctx: s.Context(), mark: q.markOf(claim.Key), limit: q.maxAttempts}
		if !q.hasMaxAttempts {
			c.limit = q.limitOf(c.mark)
		}
		item := c.own(state, claim)
		if far, _ := r.Results[1].Get.First(); state.far {
			item.Value = far.Value
		}
		return item, nil
	}
	return nil, fmt.Errorf("%w: %s", ErrNotHeld, id)
}
