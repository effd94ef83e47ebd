package authn

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/limit/fairshare"
)

// useOneSlot gives g the limits that it has on a machine with two processors.
func (g *Guard) useOneSlot() { g.slots, g.queues = make(chan struct{}, 1), fairshare.NewUserGate(1) }

func TestHostsThatShareAUserCostOneHash(t *testing.T) {
	t.Parallel()
	g, s := cheapGuard(), stateWith(t, 1, "right")
	g.useOneSlot()
	var hosts sync.WaitGroup
	for i := range 200 {
		hosts.Go(func() { timeOf(t, g, s, Attempt{"ann", "right", fmt.Sprint("192.0.2.", i)}) })
	}
	hosts.Wait()
	if g.Hashes() != 1 {
		t.Errorf("%d hashes", g.Hashes())
	}
	for range 2 {
		timeOf(t, g, s, Attempt{Name: "ann", Password: "wrong"})
	}
	if err := g.Check(t.Context(), stateWith(t, 2, "new"), annsLogin); !errors.Is(err, auth.ErrFailed) || g.Hashes() != 4 {
		t.Errorf("the old password: %v after %d hashes, want a hash for each wrong password", err, g.Hashes())
	}
}

// A quick answer for a remembered password would tell a client that its other guesses are wrong.
func TestARememberedPasswordStillWaitsForASlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, s := cheapGuard(), stateWith(t, 1, "right")
		g.useOneSlot()
		timeOf(t, g, s, annsLogin)
		g.slots <- struct{}{}
		time.AfterFunc(time.Second, func() { release(g.slots) })
		if took := timeOf(t, g, s, annsLogin); took != time.Second {
			t.Errorf("the login took %v", took)
		}
	})
}

func TestALoginThatWouldMissItsDeadlineIsRefusedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hash := stateWith(t, 1, "right").User("ann").Password
		var users []*authpb.User
		for i := range 100 {
			users = append(users, &authpb.User{Name: fmt.Append(nil, i), Password: hash})
		}
		g, s := cheapGuard(), auth.Restore(true, 1, users, nil)
		g.useOneSlot()
		g.slots <- struct{}{}
		g.hashTime.Store(int64(100 * time.Millisecond))
		results := make(chan error, len(users))
		for i, u := range users {
			timeout := 4 * time.Second // leaves 3 s for the queue
			if i == len(users)-1 {
				timeout = time.Minute
			}
			go func() {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				results <- g.Check(ctx, s, Attempt{Name: string(u.Name), Password: "right"})
			}()
			synctest.Wait()
		}
		const queued = 30 + 1
		if len(results) != len(users)-queued || g.Deferred() != uint64(len(results)) {
			t.Fatalf("%d logins were answered at once and %d counted, want all but %d", len(results), g.Deferred(), queued)
		}
		for range len(results) {
			err := <-results
			if busy, ok := errors.AsType[*BusyError](err); !ok || busy.Wait != 3*time.Second || !errors.Is(err, access.ErrThrottled) {
				t.Fatalf("got %#v", err)
			}
		}
		// The queue stalls. Only its first login and the patient one stay in it.
		began := time.Now()
		for range queued - 2 {
			if err := <-results; !errors.As(err, new(*BusyError)) || time.Since(began) != 2900*time.Millisecond {
				t.Fatalf("got %v after %v, want a refusal once a hash no longer fits", err, time.Since(began))
			}
		}
		release(g.slots)
		for range 2 {
			if err := <-results; err != nil {
				t.Error(err)
			}
		}
	})
}

func TestOneUsersLoginsDisplaceOnlyItsOwnUnusedTokens(t *testing.T) {
	t.Parallel()
	m := newMember(t, "", time.Hour)
	m.sessions.keep = minSweep
	m.Learn(m.state, "anna", Digest("idle"), m.now)
	for i := range 8 * minSweep {
		m.Learn(m.state, "ann", Digest(fmt.Sprint(i)), m.now)
		m.after(1, "0.9", nil)
		if n := len(m.sessions.known); n > 2*minSweep {
			t.Fatalf("%d tokens are kept", n)
		}
	}
	m.after(0, "1.9", ErrInvalidToken)
	if m.sessions.find("idle") == nil {
		t.Error("the other user's token was dropped")
	}
}
