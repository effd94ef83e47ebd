package expiry

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/sdk"
)

func TestALeaseIsSharedWhileItCoversTheTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, wire := recipetest.Wired(t, membertest.Open(t).Dial)
		l := New(c)
		lease := func(d, grain, granted time.Duration) int64 {
			t.Helper()
			id, err := l.Lease(t.Context(), 1, d*time.Second, grain*time.Second)
			if err != nil {
				t.Fatal(err)
			}
			if info, err := c.TimeToLive(t.Context(), id, false); err != nil || info.Granted != granted*time.Second {
				t.Fatalf("got %+v, %v; want a lease of %d s", info, err, granted)
			}
			return id
		}
		first := lease(10, 10, 20)
		lease(1, 2, 2)
		<-time.After(3 * time.Second)
		lease(17, 10, 27)
		if len(l.mu.due) != 2 {
			t.Errorf("it remembers %v", l.mu.due)
		}
		lease(16, 10, 20)
		if err := c.Revoke(t.Context(), first); err != nil {
			t.Fatal(err)
		}
		second := lease(10, 10, 17)
		if lease(11, 10, 17) != second {
			t.Error("the lease that replaces a revoked one isn't shared")
		}
		// Delay the TTL query, so that the server reports less remaining time than the client
		// expects.
		wire.At("LeaseTimeToLive", recipetest.Before(func() { <-time.After(2 * time.Second) }))
		wire.At("LeaseGrant", recipetest.LoseResponse)
		if lease(16, 10, 17) == second {
			t.Error("a lease that expires too early was reused")
		}
		for _, d := range []time.Duration{10 * time.Second, time.Hour} {
			wire.At("Lease", recipetest.Deny)
			if _, err := l.Lease(t.Context(), 1, d, 10*time.Second); !errors.Is(err, sdk.ErrPermissionDenied) {
				t.Errorf("for %v: %v", d, err)
			}
		}
	})
}
