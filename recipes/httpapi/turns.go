package httpapi

import (
	"context"
	"sync"

	"github.com/musterhq/muster/internal/budget"
)

// waitersAtOnce bounds the requests of one account that wait in the store for one lock, semaphore
// or queue. Each has leases, a watch and about ten goroutines, and takes several calls to join and
// to leave. Further requests wait here, in order, at almost no cost.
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
