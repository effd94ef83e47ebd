package waitqueue_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

func TestWaiterThatLosesItsKeyWithItsLeaseReportsLostSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		s := recipetest.Session(t, c, sdk.WithTTL(time.Hour))
		_, err := waitqueue.Enter(t.Context(), waitqueue.Config{Session: s, Prefix: "job/", Wait: func(ctx context.Context, w *waitqueue.Waiter) error {
			return errors.Join(c.Revoke(ctx, s.Lease()), w.Verify(ctx))
		}})
		if !errors.Is(err, sdk.ErrSessionLost) {
			t.Errorf("got %v, want ErrSessionLost", err)
		}
	})
}
