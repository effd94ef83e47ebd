package sdk

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestCloseRevokesAGrantThatCommittedAfterItsRevocation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var granted atomic.Bool
		r := newRevoker(t.Context(), func(ctx context.Context, _ int64) error {
			if err := ctx.Err(); err != nil {
				return err
			}
			if !granted.Swap(false) {
				return ErrLeaseNotFound
			}
			return nil
		}, slog.New(slog.DiscardHandler))
		r.add(revocation{id: 1, unconfirmed: true})
		synctest.Wait()
		granted.Store(true)
		r.close()
		if granted.Load() {
			t.Error("the lease is left behind")
		}
		r.close() // a second close is harmless
	})
}
