// Package ctxutil makes contexts for what has to be done although the caller's has ended, such as giving something back: that is
// mostly deferred, and runs when the time for the work is over.
package ctxutil

import (
	"context"
	"time"
)

// Grace is how long a release is tried at least: mostly the process ends right after it.
const Grace = time.Second

// Context gives one that ends with ctx, but not before d has passed.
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
