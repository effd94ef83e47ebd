package pulse

import (
	"context"
	"time"
)

// An Outage describes a member that has started without a quorum, for the caches inside that member.
// They serve the member's own data as stale until the outage is over.
type Outage struct {
	// Current is when the member's data was last known to be current.
	Current time.Time
	// Wait blocks until the member has a quorum, or returns why it never will.
	Wait func(context.Context) error
}

type outageKey struct{}

// WithOutage returns a context for opening a cache during o, which may be nil.
func WithOutage(ctx context.Context, o *Outage) context.Context {
	return context.WithValue(ctx, outageKey{}, o)
}

// OutageOf returns the outage that ctx carries, or nil.
func OutageOf(ctx context.Context) *Outage {
	o, _ := ctx.Value(outageKey{}).(*Outage)
	return o
}
