package hold

import (
	"context"
	"time"
)

// WaitingTimeout is how long a queue's statistics wait for a [WaitingTime].
const WaitingTimeout = 2 * time.Second

// A WaitingTime returns the longest time in seconds for which an item of a queue has been ready. It
// acts for the caller in ctx. Only members know that time, because items do not store it.
type WaitingTime func(ctx context.Context, queue string) (float64, error)

type waitingTimeKey struct{}

// WithWaitingTime returns a context for httpapi.New, whose queue statistics then include that time.
// It travels in the context because New takes no options, and its Config is a released type.
func WithWaitingTime(ctx context.Context, source WaitingTime) context.Context {
	return context.WithValue(ctx, waitingTimeKey{}, source)
}

// WaitingTimeFrom returns the source that [WithWaitingTime] added to ctx, or nil.
func WaitingTimeFrom(ctx context.Context) WaitingTime {
	source, _ := ctx.Value(waitingTimeKey{}).(WaitingTime)
	return source
}
