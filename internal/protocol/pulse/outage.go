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

// SetOutage records that the client belongs to a member that started during o, which may be nil.
func (t *Tracker) SetOutage(o *Outage) { t.outage.Store(o) }

// Outage returns the outage that was passed to SetOutage, or nil.
func (t *Tracker) Outage() *Outage { return t.outage.Load() }
