package waitqueue

import (
	"context"

	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// EnterWhenEmpty waits outside the queue until that is empty, and then calls [EnterIfEmpty]. It
// returns ErrTaken if another waiter was faster.
func EnterWhenEmpty(ctx context.Context, c Config) (*Waiter, error) {
	waiting, cancel := Join(ctx, c.Session)
	defer cancel()
	for client := c.Session.Client(); ; {
		r, err := outcome.Get(waiting, client, c.Prefix, sdk.WithPrefix(), sdk.WithLimit(1))
		if err != nil {
			return nil, withContextError(waiting, err)
		}
		other, found := r.First()
		if !found {
			return EnterIfEmpty(ctx, c)
		}

		if err := CheckLeased(other); err != nil {
			return nil, err
		}
		if err := AwaitRelease(waiting, client, other, r.Header.Revision); err != nil {
			return nil, withContextError(waiting, err)
		}
	}
}

// AwaitSuccessor blocks until a waiter would be served if h left. The key of a nested name is no
// such waiter, and blocks those behind it.
func (h *Held) AwaitSuccessor(ctx context.Context) error {
	client, prefix := h.waiter.cfg.Session.Client(), h.waiter.cfg.Prefix
	for {
		r, err := outcome.Get(ctx, client, prefix, sdk.WithPrefix(), sdk.WithMinCreateRev(h.waiter.Rev+1),
			sdk.WithSort(sdk.SortByCreate, sdk.Ascending), sdk.WithLimit(1))
		if err != nil {
			return err
		}
		if next, found := r.First(); found && next.Lease != 0 && !await.IsForeign(prefix, next.Key) {
			return nil
		}
		if err := await.Event(ctx, client, prefix, r.Header.Revision, nil, sdk.WithPrefix()); err != nil {
			return err
		}
	}
}
