package authcache

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

func TestASlowClusterRenewsDecisionsAndDelaysFewChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cluster fakeAuth
		var delay atomic.Int64
		c := newCallers(t.TempDir(), &cluster)
		go c.tracker.run(t.Context())
		go c.refreshLoop(t.Context())
		caller := &Caller{Token: "token", Ask: func(ctx context.Context, _ Question) error {
			retry.Sleep(ctx, time.Duration(delay.Load()))
			return ctx.Err()
		}}
		wantError(t, "the first check", c.Check(t.Context(), caller, Question{Key: "k"}), nil)

		delay.Store(int64(6 * time.Second))
		cluster.revision.Add(1)
		<-time.After(time.Minute)
		began := time.Now()
		for range 10 {
			wantError(t, "after a change of roles", c.Check(t.Context(), caller, Question{Key: "k"}), nil)
		}
		if took := time.Since(began); took > fallbackTimeout {
			t.Errorf("ten checks took %v", took)
		}
	})
}
