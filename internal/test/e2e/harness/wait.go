package harness

import (
	"context"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

// WaitTimeout bounds operations that take a fraction of a second on an idle machine.
const WaitTimeout = 20 * time.Second

// Eventually waits until cond is true, and fails the test after WaitTimeout.
func Eventually(t *testing.T, what string, cond func() bool) {
	t.Helper()
	cluster.Eventually(t, WaitTimeout, 5*time.Millisecond, what, cond)
}

// Within returns a context that times out after d.
func Within(t *testing.T, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// Pause simulates work that takes d.
func Pause(d time.Duration) { <-time.After(d) }

// SettleTime bounds every wait once faults have stopped.
const SettleTime = 60 * time.Second
