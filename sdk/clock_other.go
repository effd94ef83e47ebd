//go:build !linux

package sdk

import "time"

// newClock returns a reader of Go's monotonic clock. On some systems that clock stops while the
// machine is suspended, so a session notices an expired lease only when its next renewal fails.
func newClock() func() time.Duration {
	origin := time.Now()
	return func() time.Duration { return time.Since(origin) }
}
