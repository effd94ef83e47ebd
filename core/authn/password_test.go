package authn

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	"golang.org/x/crypto/bcrypt"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
)

func cheapGuard() *Guard { return NewGuard(MinCost, slog.New(slog.DiscardHandler)) }

// stateWith returns a state with three users: "cert" has no password, and "ann" and "anna" share
// one password hash.
func stateWith(t *testing.T, revision uint64, password string) *auth.State {
	t.Helper()
	hash, err := cheapGuard().Hash(t.Context(), password)
	if err != nil {
		t.Fatal(err)
	}
	return auth.Restore(true, revision, []*authpb.User{
		{Name: []byte("ann"), Password: hash, Roles: []string{auth.Root}},
		{Name: []byte("anna"), Password: hash},
		{Name: []byte("cert"), Options: &authpb.UserAddOptions{NoPassword: true}},
	}, nil)
}

func timeOf(t *testing.T, g *Guard, s *auth.State, a Attempt) time.Duration {
	t.Helper()
	began := time.Now()
	if err := g.Check(t.Context(), s, a); (err == nil) != (a.Password == "right") {
		t.Errorf("%+v: %v", a, err)
	}
	return time.Since(began)
}

func TestDelayDoublesFromFourthFailureUpToFiveSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, s := cheapGuard(), stateWith(t, 1, "right")
		delays := []time.Duration{0, 0, 0, 100, 200, 400, 800, 1600, 3200, 5000}
		for i := range 100 {
			if got, want := timeOf(t, g, s, Attempt{Name: "cert"}), delays[min(i, len(delays)-1)]*time.Millisecond; got != want {
				t.Fatalf("miss %d took %v, want %v", i+1, got, want)
			}
		}
	})
}

func TestFailuresAreCountedByUserAndNetwork(t *testing.T) {
	for _, c := range []struct {
		first, then Attempt
		shared      bool
	}{
		{Attempt{"ann", "", "192.0.2.2:1"}, Attempt{"ann", "", "192.0.2.2"}, true},
		{Attempt{"ann", "", "192.0.2.2:1"}, Attempt{"ann", "", "[::ffff:192.0.2.2]:2"}, true},
		{Attempt{"ann", "", "192.0.2.2:1"}, Attempt{"ann", "", "192.0.2.3:1"}, false},
		{Attempt{"ann", "", "[2001:db8::1%a]:1"}, Attempt{"ann", "", "2001:db8:0:0:8000::"}, true},
		{Attempt{"ann", "", "[2001:db8::1]:1"}, Attempt{"ann", "", "[2001:db8:0:1::1]:1"}, false},
		{Attempt{Name: "ann"}, Attempt{Name: "cert"}, false},
		{Attempt{Name: "ann"}, Attempt{Name: "unknown"}, false},
		// Logins of unknown users are checked against a decoy hash. "nobody's" is the password that
		// matches that hash.
		{Attempt{Name: "unknown"}, Attempt{Name: "another", Password: "nobody's"}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			g, s := cheapGuard(), stateWith(t, 1, "right")
			for range freeFailures {
				timeOf(t, g, s, c.first)
			}
			// The count of failures must survive both of these successful logins: one by another
			// user from the same address, and one by the same user from another address.
			timeOf(t, g, s, Attempt{"anna", "right", c.first.From})
			timeOf(t, g, s, Attempt{"ann", "right", "192.0.2.99"})
			if took := timeOf(t, g, s, c.then); (took > 0) != c.shared {
				t.Errorf("%+v: the fourth miss took %v", c, took)
			}
		})
	}
}

func TestAbandonedAttemptCountsAndReleasesItsSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, s := cheapGuard(), stateWith(t, 1, "right")
		for i := range freeFailures + maxConcurrentAttempts {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			if err := g.Check(ctx, s, Attempt{Name: "ann"}); err == nil || errors.Is(err, context.DeadlineExceeded) != (i >= freeFailures) {
				t.Errorf("try %d: %v", i, err)
			}
			cancel()
		}
		if took := timeOf(t, g, s, Attempt{Name: "ann"}); took != firstDelay<<maxConcurrentAttempts {
			t.Errorf("the next miss took %v", took)
		}
	})
}

func TestHashingWaitsForAFreeSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, s := cheapGuard(), stateWith(t, 1, "right")
		for range cap(g.slots) {
			g.slots <- struct{}{}
		}
		for name, call := range map[string]func(context.Context) error{
			"a new password":  func(ctx context.Context) error { _, err := g.Hash(ctx, "new"); return err },
			"a login":         func(ctx context.Context) error { return g.Check(ctx, s, Attempt{Name: "ann", Password: "right"}) },
			"an unknown user": func(ctx context.Context) error { return g.Check(ctx, s, Attempt{Name: "unknown"}) },
		} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			if err := call(ctx); !errors.Is(err, context.DeadlineExceeded) || len(g.slots) != cap(g.slots) {
				t.Errorf("%s: %v, %d slots taken", name, err, len(g.slots))
			}
			cancel()
		}
	})
}

func TestAnUnknownUserCostsAsMuchAsAKnownOne(t *testing.T) {
	g := NewGuard(MinCost+1, slog.New(slog.DiscardHandler))
	var compared []byte
	decoy := g.decoy
	g.decoy = func() []byte { compared = decoy(); return compared }
	timeOf(t, g, auth.New(), Attempt{Name: "unknown"})
	stored, _ := g.Hash(t.Context(), "right")
	for name, hash := range map[string][]byte{"decoy": compared, "password": stored} {
		if cost, err := bcrypt.Cost(hash); cost != MinCost+1 {
			t.Errorf("the %s has cost %d: %v", name, cost, err)
		}
	}
	if cost := NewGuard(0, nil).cost; cost != DefaultCost {
		t.Errorf("the default cost is %d", cost)
	}
}

func TestBasicRemembersARightPasswordAndCatchesUpForAnyOther(t *testing.T) {
	first, second := stateWith(t, 2, "apple"), stateWith(t, 4, "pear")
	unrelated := auth.Restore(true, 3, first.Users(), nil)
	var applied, newest *auth.State
	var caughtUp bool
	b := NewBasic(newUsers(t, Config{
		State:   func() *auth.State { return applied },
		CatchUp: func(context.Context) error { applied, caughtUp = newest, true; return nil },
	}), cheapGuard())
	for i, c := range []struct {
		applied, newest *auth.State
		name, password  string
		ok, remembered  bool
	}{
		{auth.New(), first, "ann", "apple", true, false},
		{unrelated, unrelated, "ann", "apple", true, true},
		{unrelated, unrelated, "anna", "pple", false, false},
		{unrelated, unrelated, "anna", "pple", false, false},
		{unrelated, unrelated, "anna", "apple", true, false},
		{unrelated, unrelated, "ann", "apple", true, true},
		{unrelated, unrelated, "cert", "", false, false},
		{unrelated, second, "ann", "pear", true, false},
		{second, second, "ann", "pear", true, true},
		{second, second, "ann", "apple", false, false},
		{auth.New(), auth.New(), "ann", "pear", false, false},
	} {
		applied, newest, caughtUp = c.applied, c.newest, false
		var want access.Caller
		if c.ok {
			want = access.Caller{User: c.name, Revision: newest.Revision}
		}
		if got, err := b.Authenticate(t.Context(), c.name, c.password); got != want || (err == nil) != c.ok || caughtUp == c.remembered {
			t.Errorf("%d, %s:%s: %+v, %v, caught up: %t", i, c.name, c.password, got, err, caughtUp)
		}
	}
	for i := range maxVerified {
		d := b.digest(fmt.Sprint(i), "")
		if b.isCached(d, "hash") {
			t.Fatalf("user %d is taken for another", i)
		}
		b.addToCache(d, "hash")
		if len(b.verified) > maxVerified || !b.isCached(d, "hash") {
			t.Fatalf("%d passwords are remembered", len(b.verified))
		}
	}
}
