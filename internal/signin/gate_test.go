package signin

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func TestGateLimitsOnlyUnprovenPasswords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewGate(func(_, password string) bool { return password == "configured" })
		try := func(name, password string, result, want error) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if err := g.Do(ctx, name, password, func() error { return result }); !errors.Is(err, want) {
				t.Errorf("%s:%s: got %v; want %v", name, password, err, want)
			}
		}
		try("ann", "accepted", nil, nil)
		results := make(chan error)
		var guesses sync.WaitGroup
		for i := range unprovenAtOnce + 1 {
			guesses.Go(func() { _ = g.Do(t.Context(), "ann", fmt.Sprint(i), func() error { return <-results }) })
		}
		synctest.Wait()
		try("ann", "new", nil, ErrDelayed)
		try("bob", "new", nil, nil)
		try("ann", "configured", nil, nil)
		try("ann", "accepted", nil, nil)
		try("ann", "accepted", rpctypes.ErrGRPCAuthFailed, rpctypes.ErrGRPCAuthFailed)
		try("ann", "accepted", nil, ErrDelayed)

		results <- rpctypes.ErrGRPCNoLeader
		synctest.Wait()
		try("ann", "new", nil, rpctypes.ErrGRPCNoLeader)
		close(results)
		if guesses.Wait(); len(g.lanes) != 0 {
			t.Errorf("%d lanes are left", len(g.lanes))
		}
	})
}
