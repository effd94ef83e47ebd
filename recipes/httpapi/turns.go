package httpapi

import (
	"context"
	"sync"

	"github.com/musterhq/muster/internal/limit/budget"
)

// waitersAtOnce limits how many requests of one account may wait in the store for the same lock,
// semaphore or queue. Such a request is expensive: it has leases, a watch and about ten goroutines,
// and it makes several calls to the store when it starts and stops waiting. Requests beyond the
// limit are queued in this server's memory, at almost no cost.
const waitersAtOnce = 256

// awaitTurn waits for a concurrency slot, which a request needs in order to wait in the store. If
// the request's wait time runs out first, awaitTurn returns without a slot. The request can then
// still acquire the resource if it is free.
//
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
