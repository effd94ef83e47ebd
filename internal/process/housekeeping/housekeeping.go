// Package housekeeping sets the pace of an agent's local periodic checks, which inspect its own
// state and files. They cost an agent very little, but thousands of agents in one load generator
// would leave no CPU time for the members under test.
package housekeeping

import (
	"sync/atomic"
	"time"
)

var shortest atomic.Int64

// Interval returns the interval of a check that normally runs every d.
func Interval(d time.Duration) time.Duration { return max(d, time.Duration(shortest.Load())) }

// SlowDown makes all checks in the process run at most once in d. Only load generators call it.
func SlowDown(d time.Duration) { shortest.Store(int64(d)) }
