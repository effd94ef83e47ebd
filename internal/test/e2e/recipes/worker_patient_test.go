package recipes

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

// startPatientWaiters starts goroutines that call lock.Do. Their TTL is longer than the test, so
// they keep their places in the wait queue while members and the agent fail. The returned function
// stops the goroutines.
func startPatientWaiters(t *testing.T, c *harness.Cluster, agent *harness.ClientAgent) func() {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var inside, turns atomic.Int32
	work := func(held context.Context, l *lock.Lock) error {
		defer inside.Add(-1)
		if inside.Add(1) != 1 {
			t.Error("two patient waiters hold the lock")
		}
		turns.Add(1)
		harness.Pause(50 * time.Millisecond)
		if err := l.Verify(held); errors.Is(err, lock.ErrNotHeld) {
			t.Errorf("a patient waiter lost its lock: %v", err)
		}
		return nil
	}
	var waiters sync.WaitGroup
	stop := func() { cancel(); waiters.Wait() }
	for _, endpoints := range [][]string{c.Endpoints(), {agent.Etcd}} {
		client := harness.Must[*sdk.Client](t)(sdk.Open(ctx, sdk.Config{Endpoints: endpoints}))
		t.Cleanup(func() { stop(); client.Close() })
		for range 2 {
			waiters.Go(func() {
				for ctx.Err() == nil {
					if err := lock.Do(ctx, client, "line/patient", work, lock.WithTTL(calmTTL)); err != nil && ctx.Err() == nil {
						t.Errorf("a patient waiter failed: %v", err)
						return
					}
				}
			})
		}
	}
	return func() {
		before := turns.Load()
		harness.Eventually(t, "the patient waiters take turns", func() bool { return turns.Load() >= before+4 })
		stop()
	}
}
