package authcache

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/identity/signin"
)

func TestOnlyUnverifiedPasswordsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuessLimit(func(_, password string) bool { return password == "configured" })
		try := func(name, password string, result, want error) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if err := g.logIn(ctx, name, password, func() error { return result }); !errors.Is(err, want) {
				t.Errorf("%s:%s: got %v; want %v", name, password, err, want)
			}
		}
		try("ann", "accepted", nil, nil)
		results := make(chan error)
		var guesses sync.WaitGroup
		for i := range maxUnverified + 1 {
			guesses.Go(func() { _ = g.logIn(t.Context(), "ann", fmt.Sprint(i), func() error { return <-results }) })
		}
		synctest.Wait()
		try("ann", "new", nil, signin.ErrDelayed)
		try("bob", "new", nil, nil)
		try("ann", "configured", nil, nil)
		try("ann", "accepted", nil, nil)
		try("ann", "accepted", rpctypes.ErrGRPCAuthFailed, rpctypes.ErrGRPCAuthFailed)
		try("ann", "accepted", nil, signin.ErrDelayed)

		results <- rpctypes.ErrGRPCNoLeader
		synctest.Wait()
		try("ann", "new", nil, rpctypes.ErrGRPCNoLeader)
		close(results)
		guesses.Wait()
		if len(g.queues) != 0 {
			t.Errorf("%d queues are left", len(g.queues))
		}
	})
}

func TestALoginWaitsBehindSlowLoginsButNotBehindRefusedOnes(t *testing.T) {
	for name, c := range map[string]struct {
		result                 error
		takes, timeout, within time.Duration
		logins, delayed        int
	}{
		"busy member": {nil, 20 * time.Second, 90 * time.Second, 40 * time.Second, 50, 0},
		"deadline":    {nil, time.Minute, 30 * time.Second, time.Minute, 50, 50 - maxUnverified},
		"full queue":  {nil, time.Second, time.Minute, 2 * time.Second, maxUnverified + maxWaiting + 3, 3},
		"guesses":     {rpctypes.ErrGRPCAuthFailed, 5 * time.Second, time.Hour, 10 * time.Second, 50, 50 - 2*maxUnverified},
	} {
		synctest.Test(t, func(t *testing.T) {
			g, began, results := newGuessLimit(DefaultUser{}.matches), time.Now(), make(chan error)
			ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
			defer cancel()
			for range c.logins {
				go func() {
					results <- g.logIn(ctx, "ann", "password", func() error { <-time.After(c.takes); return c.result })
				}()
			}
			delayed := 0
			for range c.logins {
				if err := <-results; errors.Is(err, signin.ErrDelayed) {
					delayed++
				} else if !errors.Is(err, c.result) {
					t.Errorf("%s: %v", name, err)
				}
			}
			if took := time.Since(began); delayed != c.delayed || took > c.within {
				t.Errorf("%s: %d were refused and all took %v; want %d and %v", name, delayed, took, c.delayed, c.within)
			}
		})
	}
}
