package httpapi

import (
	"context"
	"sync"

	"github.com/musterhq/muster/internal/budget"
)

// waitersAtOnce limits how many requests of one account may wait in the store for the same lock,
// semaphore or queue. Each such request has leases, a watch and about ten goroutines, and makes
// several calls to the store when it starts and stops waiting. Further requests wait in this
// server's memory, in order, at almost no cost.
const waitersAtOnce = 256

// awaitTurn waits for a concurrency slot that lets the request wait in the store. If the request's
// wait time passes first, it returns without a slot, so that a free resource can still be acquired.
// The returned function releases the slot, and may be called more than once.
func (c *call) awaitTurn(ctx context.Context) (end func()) {
	if deadline, limited := c.waitDeadline(); limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline)
		defer cancel()
	}
	leave, err := c.waiters.Enter(ctx, budget.AccountOf(ctx)+"\x00"+c.q.URL.Path)
	if err != nil {
		return func() {}
	}
	return sync.OnceFunc(leave)
}
