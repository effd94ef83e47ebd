// Package logbudget limits the rate of log messages that many clients could trigger at the same
// time. Otherwise logging would slow an overloaded member further.
package logbudget

import "golang.org/x/time/rate"

// PerSecond is the number of messages that a budget allows at once, and gains in each second.
const PerSecond = 20

// New returns a full budget.
func New() *rate.Limiter { return rate.NewLimiter(PerSecond, PerSecond) }
