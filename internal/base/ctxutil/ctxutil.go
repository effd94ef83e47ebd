// Package ctxutil provides contexts for cleanup, such as releasing a lock, that must run even after
// the caller's context is done.
package ctxutil

import (
	"context"
	"time"
)

// Grace is the minimum time allowed for cleanup. It is short because the process usually exits
// right afterwards.
const Grace = time.Second

// Context returns a context that is cancelled when ctx is done, but no earlier than d after this
// call.
func Context(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	begun := time.Now()
	stop := context.AfterFunc(ctx, func() {
		left := time.NewTimer(d - time.Since(begun))
		defer left.Stop()
		select {
		case <-left.C:
		case <-longer.Done():
		}
		cancel(context.Cause(ctx))
	})
	return longer, func() {
		stop()
		cancel(nil)
	}
}
