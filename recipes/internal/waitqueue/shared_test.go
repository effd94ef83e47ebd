package waitqueue_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

func TestCancelDuringCreationDeletesSharedKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, wire := recipetest.Wired(t, membertest.Open(t).Dial)
		cfg := waitqueue.Config{Session: recipetest.Session(t, c), Prefix: "l/", Shared: true}
		// in the second iteration the key belongs to another call and must remain
		for stood := range int64(2) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			wire.At("put l/", recipetest.After(recipetest.Pass, func() {
				cancel()
				synctest.Wait()
			}))
			if _, err := waitqueue.Enter(ctx, cfg); !errors.Is(err, context.Canceled) {
				t.Errorf("got %v; want context.Canceled", err)
			}
			if r, err := c.Get(t.Context(), "l/", sdk.WithPrefix()); err != nil || r.Count != stood {
				t.Fatalf("got %d keys, %v; want %d", r.Count, err, stood)
			}
			if _, err := waitqueue.Enter(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// enterLater starts Enter, lets it wait for a second, and returns a channel for its error.
func enterLater(ctx context.Context, cfg waitqueue.Config) <-chan error {
	done := make(chan error, 1)
	go func() { _, err := waitqueue.Enter(ctx, cfg); done <- err }()
	<-time.After(time.Second)
	return done
}

func TestACallGetsASharedKeyAfterAnotherGaveUp(t *testing.T) {
	for quitter := range 2 {
		synctest.Test(t, func(t *testing.T) {
			c := membertest.Open(t).Client(t)
			holder := must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{
				Session: recipetest.Session(t, c), Prefix: "job/",
			}))(t)
			s := recipetest.Session(t, c, sdk.WithTTL(time.Hour))
			cfg := waitqueue.Config{Session: s, Prefix: "job/", Shared: true, Borrowed: true}
			contexts := []context.Context{t.Context(), t.Context()}
			ctx, cancel := context.WithCancel(t.Context())
			contexts[quitter] = ctx
			remote := cfg
			remote.Remote = true
			calls := []<-chan error{enterLater(contexts[0], remote), enterLater(contexts[1], remote)}
			for _, kv := range must.Have(c.Get(t.Context(), "job/", sdk.WithPrefix()))(t).KVs {
				if kv.Key != holder.Key && kv.Lease != s.Lease() {
					t.Errorf("the waiting key has lease %x; want the caller's", kv.Lease)
				}
			}
			cancel()
			<-calls[quitter]
			if err := errors.Join(holder.Leave(t.Context()), <-calls[1-quitter]); err != nil || countKeys(t, c, "job") != 1 {
				t.Errorf("after call %d was canceled, the other call failed with %v or holds no key", quitter, err)
			}
		})
	}
}

func TestALateWithdrawalSparesAnAdoptedKey(t *testing.T) {
	// etcd's clients adopt the key without writing anything.
	for _, rewrites := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			m := membertest.Open(t)
			c := m.Client(t)
			isolated, outage := openWithOutages(t, m)
			holder := must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{
				Session: recipetest.Session(t, c), Prefix: "job/",
			}))(t)
			s := recipetest.Session(t, c, sdk.WithTTL(time.Hour))
			remote := must.Have(sdk.NewSession(t.Context(), isolated, sdk.WithSessionLease(s.Lease())))(t)
			defer remote.Orphan()
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			enterLater(ctx, waitqueue.Config{Session: remote, Prefix: "job/", Shared: true, Borrowed: true})
			go outage()
			cfg := waitqueue.Config{Session: s, Prefix: "job/", Shared: true, Borrowed: true}
			if !rewrites {
				cfg = waitqueue.Config{Session: s, Prefix: "elsewhere/"}
			}
			retry := enterLater(t.Context(), cfg)
			if err := errors.Join(holder.Leave(t.Context()), <-retry); err != nil {
				t.Fatal(err)
			}
			<-time.After(2 * time.Minute)
			if countKeys(t, c, "job") != 1 {
				t.Errorf("rewrites=%v: the holder's key was deleted", rewrites)
			}
		})
	}
}

func TestObserversReportTheSessionLeaseOfAParkedKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		c, dying := m.Client(t), m.Client(t)
		holder := must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{
			Session: recipetest.Session(t, c), Prefix: "job/",
		}))(t)
		s := must.Have(sdk.NewSession(t.Context(), dying, sdk.WithTTL(time.Hour)))(t)
		defer s.Orphan()
		waiter := enterLater(t.Context(), waitqueue.Config{Session: s, Prefix: "job/", Remote: true})
		dying.Close() // the waiter's key stays in the queue after its client is gone
		<-waiter
		if err := holder.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		if l, _, err := election.NewObserver(c, "job").Leader(t.Context()); err != nil || l.Lease != s.Lease() {
			t.Errorf("got %+v, %v; want lease %d", l, err, s.Lease())
		}
	})
}

func TestADelayedCleanupSparesAKeyAdoptedAtTheFront(t *testing.T) {
	for _, value := range []string{"", "candidate"} {
		for _, borrowed := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				c, wire := recipetest.Wired(t, membertest.Open(t).Dial)
				holder := must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{
					Session: recipetest.Session(t, c), Prefix: "job/",
				}))(t)
				cfg := waitqueue.Config{Session: recipetest.Session(t, c), Prefix: "job/", Value: []byte(value), Shared: true, Borrowed: borrowed}
				ctx, cancel := context.WithCancel(t.Context())
				first := enterLater(ctx, cfg)
				thaw := make(chan struct{})
				wire.At("del job/", recipetest.Before(func() { <-thaw }))
				cancel()
				synctest.Wait()
				if err := holder.Leave(t.Context()); err != nil {
					t.Fatal(err)
				}
				retry := must.Have(waitqueue.Enter(t.Context(), cfg))(t)
				close(thaw)
				<-first
				if err := retry.Verify(t.Context()); err != nil {
					t.Errorf("value %q, borrowed=%v: %v", value, borrowed, err)
				}
			})
		}
	}
}
