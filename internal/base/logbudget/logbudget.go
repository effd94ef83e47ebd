// Package logbudget limits the rate of log messages that many clients could trigger at the same
// time. Otherwise logging would slow an overloaded member further.
package logbudget

import (
	"sync/atomic"
	"time"
)

// PerSecond is the number of messages that a Budget allows in each second.
const PerSecond = 20

// A Budget counts messages. It is safe for concurrent use, and its zero value is ready.
type Budget struct{ second, spent atomic.Int64 }

// Spend reports whether another message may be logged at the given time.
func (b *Budget) Spend(now time.Time) bool {
	if s := now.Unix(); b.second.Swap(s) != s {
		b.spent.Store(0)
	}
	return b.spent.Add(1) <= PerSecond
}
