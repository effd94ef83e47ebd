package semaphore_test

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/semaphore"
)

func TestAReleaseWakesOneWaiterOfABurst(t *testing.T) {
	for name, tc := range map[string]struct {
		weights int
		hold    time.Duration
		rewrite bool // the limit is written again while the burst waits
	}{
		"new semaphore":   {weights: 1, hold: 10 * time.Millisecond},
		"mixed weights":   {weights: 3, hold: 10 * time.Millisecond},
		"rewritten limit": {weights: 1, hold: 2 * time.Second, rewrite: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const n = 60
				c, wire := recipetest.Wired(t, membertest.Open(t).Dial)
				s := semaphore.New(recipetest.Session(t, c), "s", 3)
				wire.SetLatency(time.Millisecond)
				var wg sync.WaitGroup
				for i := range n {
					wg.Go(func() {
						p, err := s.Acquire(t.Context(), 1+i%tc.weights)
						if err == nil {
							retry.Sleep(t.Context(), tc.hold)
							err = p.Release(t.Context())
						}
						if err != nil {
							t.Error(err)
						}
					})
				}
				if tc.rewrite {
					retry.Sleep(t.Context(), 10*time.Millisecond)
					if _, err := c.Put(t.Context(), "s", []byte("3")); err != nil {
						t.Error(err)
					}
				}
				wg.Wait()
				if each := wire.Count("^Txn|^Range") / n; each > 12 {
					t.Errorf("%d requests for each permit; want at most 12", each)
				}
			})
		})
	}
}

// The last holder looks like a waiter of a burst: it is older than the limit, and does not fit in it.
func TestAWaiterDoesNotWaitForAHolderOfADeletedLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		session := recipetest.Session(t, c)
		old := semaphore.New(session, "s", 3)
		first, second, last := take(t, old, 1), take(t, old, 1), take(t, old, 1)
		if _, err := c.Delete(t.Context(), "s"); err != nil {
			t.Fatal(err)
		}
		waiter := acquire(t.Context(), t, semaphore.New(session, "s", 2), 1)
		retry.Sleep(t.Context(), 2*time.Second)
		release(t, first)
		release(t, second)
		select {
		case p := <-waiter:
			release(t, p)
		case <-time.After(time.Second):
			t.Error("the waiter did not get the free permit")
		}
		release(t, last)
	})
}
