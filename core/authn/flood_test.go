package authn

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
)

func TestWrongPasswordsAreRefusedOrThrottledBeforeTheirDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, s := cheapGuard(), stateWith(t, 1, "right")
		const from = "192.0.2.1:1"
		for range 12 {
			timeOf(t, g, s, Attempt{"ann", "wrong", from})
		}
		results := make(chan error, 50)
		for range cap(results) {
			go func() {
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
				defer cancel()
				results <- g.Check(ctx, s, Attempt{"ann", "wrong", from})
			}()
		}
		synctest.Wait()
		if took := timeOf(t, g, s, Attempt{"anna", "right", from}); took != 0 {
			t.Errorf("another user at the same address waited %v", took)
		}
		refused := 0
		for range cap(results) {
			if err := <-results; errors.Is(err, auth.ErrFailed) {
				refused++
			} else if !errors.Is(err, access.ErrThrottled) {
				t.Errorf("a wrong password: %v", err)
			}
		}
		if refused < maxConcurrentAttempts || refused > 2*maxConcurrentAttempts {
			t.Errorf("%d passwords were compared, want one or two rounds of %d", refused, maxConcurrentAttempts)
		}
		if took := timeOf(t, g, s, Attempt{"ann", "right", from}); took != 0 {
			t.Errorf("the right password waited %v after the flood", took)
		}
	})
}

func TestALoginDoesNotWaitBehindAnotherUsersFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, s := cheapGuard(), stateWith(t, 1, "right")
		g.useOneSlot()
		g.slots <- struct{}{}
		const flood = 30
		done := make(chan error, flood+1)
		for i := range flood {
			go func() { done <- g.Check(t.Context(), s, Attempt{"ann", "right", fmt.Sprint("192.0.2.", i)}) }()
		}
		synctest.Wait()
		go func() { done <- g.Check(t.Context(), s, Attempt{"anna", "right", "192.0.2.1"}) }()
		synctest.Wait()
		// Wait for the hashing slot right behind anna's login. Once her login has run, this
		// goroutine holds the slot, so that the remaining logins of the flood cannot run.
		stopped := make(chan struct{})
		go func() { g.slots <- struct{}{}; close(stopped) }()
		synctest.Wait()
		release(g.slots)
		<-stopped
		synctest.Wait()
		if len(done) != 2 {
			t.Errorf("%d logins were served, want one of the flood and the other user's", len(done))
		}
		release(g.slots)
		for range flood + 1 {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
	})
}

func TestLoginsWaitAsLongAsTheirCallersAndAreBoundedInNumber(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, s := cheapGuard(), stateWith(t, 1, "right")
		g.useOneSlot()
		g.slots <- struct{}{} // occupy the hashing slot
		start := func(n int, name string, timeout time.Duration) chan error {
			results := make(chan error, n)
			for range n {
				go func() {
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					defer cancel()
					results <- g.Check(ctx, s, Attempt{name, "right", "192.0.2.1"})
				}()
			}
			synctest.Wait()
			return results
		}
		expect := func(results chan error, want error) {
			t.Helper()
			for range cap(results) {
				if err := <-results; !errors.Is(err, want) {
					t.Fatalf("got %v, want %v", err, want)
				}
			}
		}
		began := time.Now()
		patient := start(10, "ann", 90*time.Second)
		hasty := start(maxPending-cap(patient), "ann", time.Minute)
		expect(start(1, "ann", time.Hour), access.ErrThrottled)
		other := start(1, "anna", 90*time.Second)
		expect(hasty, access.ErrThrottled)
		if waited := time.Since(began); waited != time.Minute-time.Second {
			t.Errorf("logins with a minute's timeout were refused after %v", waited)
		}
		release(g.slots)
		expect(patient, nil)
		expect(other, nil)
		if g.pending != 0 || len(g.pendingOf) != 0 {
			t.Errorf("%d logins of %d clients are still counted", g.pending, len(g.pendingOf))
		}
	})
}

func TestGuessesWithoutDeadlinesLeaveTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, s := cheapGuard(), stateWith(t, 1, "right")
		began := time.Now()
		var guesses sync.WaitGroup
		for range 100 {
			guesses.Go(func() { timeOf(t, g, s, Attempt{Name: "ann"}) })
		}
		guesses.Wait()
		if time.Since(began) > guesserTimeout+maxDelay {
			t.Errorf("the last guess was answered after %v", time.Since(began))
		}
	})
}
