package queue

import (
	"context"
	"fmt"

	"github.com/musterhq/muster/sdk"
)

// Detach closes the item's consumer but leaves the item claimed until the session's lease ends. Any
// process with a session on that lease can then finish the item through [Queue.Resume].
func (i *Item) Detach() {
	i.c.mu.Lock()
	i.c.mu.kept = i.key
	i.c.mu.Unlock()
	i.c.Close()
}

// Resume returns an item that was detached under the session's lease, or ErrNotHeld. The item keeps
// the attempt limit that applied when it was claimed, unless q was created with [WithMaxAttempts].
func (q *Queue) Resume(ctx context.Context, s *sdk.Session, id string) (*Item, error) {
	claims := q.key(held, working, fmt.Sprintf("%x-", s.Lease()))
	r, err := q.client.Txn(ctx, sdk.Txn{Then: []sdk.Op{sdk.OpGet(claims, sdk.WithPrefix()), sdk.OpGet(q.key(items, id))}})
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
		c := &Consumer{q: q, session: s, ctx: s.Context(), marker: q.markerOf(claim.Key), limit: q.maxAttempts}
		if !q.hasMaxAttempts {
			c.limit = limitOf(c.marker)
		}
		item := c.newItem(state, claim)
		far, _ := r.Results[1].Get.First()
		if state.external {
			item.Value = far.Value
		}
		return item, nil
	}
	return nil, fmt.Errorf("%w: %s", ErrNotHeld, id)
}
