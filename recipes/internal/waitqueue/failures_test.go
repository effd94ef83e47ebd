package waitqueue_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/barrier"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/group"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/recipes/rwlock"
	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/sdk"
)

type holder interface {
	Context() context.Context
	Key() string
}

// recipe describes how one recipe acquires the name "job" with a blocking call.
type recipe struct {
	acquire  func(context.Context, *sdk.Session) (holder, error)
	lost     error
	waits    bool // the call waits until older keys in the queue are gone
	usesName bool // the recipe stores state in the key "job"
}

func forEachRecipe(t *testing.T, test func(*testing.T, *membertest.Member, recipe)) {
	for name, r := range map[string]recipe{
		"lock": {func(ctx context.Context, s *sdk.Session) (holder, error) {
			return lock.NewMutex(s, "job").Lock(ctx)
		}, lock.ErrNotHeld, true, false},
		"election": {func(ctx context.Context, s *sdk.Session) (holder, error) {
			return election.New(s, "job").Campaign(ctx, nil)
		}, election.ErrNotLeader, true, false},
		"rwlock": {func(ctx context.Context, s *sdk.Session) (holder, error) {
			return rwlock.New(s, "job").Lock(ctx)
		}, rwlock.ErrNotHeld, true, false},
		"semaphore": {func(ctx context.Context, s *sdk.Session) (holder, error) {
			return semaphore.New(s, "job", 1).Acquire(ctx, 1)
		}, semaphore.ErrNotHeld, true, true},
		"double barrier": {func(ctx context.Context, s *sdk.Session) (holder, error) {
			return barrier.NewDouble(s, "job", 1).Enter(ctx)
		}, barrier.ErrNotHeld, true, true},
		"group": {func(ctx context.Context, s *sdk.Session) (holder, error) {
			return group.New(s.Client(), "job").Join(ctx, s, nil)
		}, group.ErrNotMember, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				test(t, membertest.Open(t), r)
				synctest.Wait() // wait until the short lease is revoked
			})
		})
	}
}

func countKeys(t *testing.T, c *sdk.Client, prefix string) int64 {
	t.Helper()
	return must.Have(c.Get(t.Context(), prefix, sdk.WithPrefix()))(t).Count
}

func TestKeyDeletionEndsHolderContext(t *testing.T) {
	forEachRecipe(t, func(t *testing.T, m *membertest.Member, r recipe) {
		c := m.Client(t)
		s := recipetest.Session(t, c)
		for _, after := range []time.Duration{0, time.Second} { // before and after the watch starts
			h := must.Have(r.acquire(t.Context(), s))(t)
			<-time.After(after)
			must.Have(c.Delete(t.Context(), h.Key()))(t)
			<-time.After(time.Second)
			if cause := context.Cause(h.Context()); !errors.Is(cause, r.lost) {
				t.Errorf("the context's cause is %v; want %v", cause, r.lost)
			}
		}
	})
}

func TestAWaiterNamesAnUnrelatedKey(t *testing.T) {
	forEachRecipe(t, func(t *testing.T, m *membertest.Member, r recipe) {
		c := m.Client(t)
		must.Have(c.Put(t.Context(), "job/last-run", []byte("1")))(t)
		_, err := r.acquire(t.Context(), recipetest.Session(t, c))
		if named := err != nil && strings.Contains(err.Error(), "job/last-run"); named != r.waits {
			t.Errorf("got %v; want the key to be named: %v", err, r.waits)
		}
	})
}

func TestAGrantOnTheRecipesOwnKeysIsEnough(t *testing.T) {
	forEachRecipe(t, func(t *testing.T, m *membertest.Member, r recipe) {
		root := m.EnableAuth(t, "app")
		s := recipetest.Session(t, m.Login(t, "app"))
		if _, err := r.acquire(t.Context(), s); !errors.Is(err, sdk.ErrPermissionDenied) {
			t.Fatalf("without a grant: %v", err)
		}
		membertest.Grant(t, root, "app", authpb.Permission_READWRITE, "job/")
		if r.usesName {
			perm := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte("job")}
			must.Have(pb.NewAuthClient(root.Conn()).RoleGrantPermission(
				t.Context(), &pb.AuthRoleGrantPermissionRequest{Name: "app", Perm: perm},
			))(t)
		}
		first := must.Have(r.acquire(t.Context(), s))(t)
		time.AfterFunc(time.Second, func() { _, _ = root.Delete(t.Context(), first.Key()) })
		must.Have(r.acquire(t.Context(), s))(t)
	})
}

func TestBlockingCallsWaitThroughAnOutage(t *testing.T) {
	forEachRecipe(t, func(t *testing.T, m *membertest.Member, r recipe) {
		var network membertest.Network
		network.Set("m:1", m)
		c := must.Have(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"m:1"}, Dial: network.Dial}))(t)
		t.Cleanup(func() { c.Close() })
		s := recipetest.Session(t, c, sdk.WithTTL(time.Minute))
		network.Set("m:1", nil)
		done := make(chan error, 4)
		go func() { _, err := r.acquire(t.Context(), s); done <- err }()
		go func() { done <- barrier.New(c, "other").Wait(t.Context()) }()
		go func() {
			election.NewObserver(c, "other").Observe(t.Context())(func(_ election.Event, err error) bool { done <- err; return false })
		}()
		go func() {
			group.New(c, "other").Watch(t.Context())(func(_ group.View, err error) bool { done <- err; return false })
		}()
		<-time.After(20 * time.Second)
		network.Set("m:1", m)
		for range cap(done) {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
	})
}

func TestACallCancelledDuringItsWriteLeavesNoKey(t *testing.T) {
	for name, cfg := range map[string]waitqueue.Config{"own lease": {}, "borrowed lease": {Shared: true, Borrowed: true}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, wire := recipetest.Wired(t, membertest.Open(t).Dial)
				cfg.Session, cfg.Prefix = recipetest.Session(t, c), "job/"
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				wire.At("put job/", recipetest.Before(func() { <-time.After(3 * time.Second) }))
				if _, err := waitqueue.Enter(ctx, cfg); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("got %v; want the context's error", err)
				}
				<-time.After(5 * time.Second)
				if n := countKeys(t, c, "job"); n != 0 {
					t.Errorf("%d keys are left", n)
				}
			})
		})
	}
}

func TestAnAbandonedCallDoesNotDeleteTheKeyOfItsRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, wire := recipetest.Wired(t, membertest.Open(t).Dial)
		cfg := waitqueue.Config{Session: recipetest.Session(t, c), Prefix: "job/", Shared: true, Borrowed: true}
		delay := func(d time.Duration) recipetest.Fault { return recipetest.Before(func() { <-time.After(d) }) }
		wire.At("put job/", delay(3*time.Second), delay(2*time.Second))
		wire.At("del job/", delay(2*time.Second))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		go func() { _, _ = waitqueue.Enter(ctx, cfg) }()
		<-time.After(2 * time.Second)
		retry := must.Have(waitqueue.Enter(t.Context(), cfg))(t)
		<-time.After(5 * time.Second)
		if err := retry.Verify(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

func TestAParkedWaiterDiesWithItsServerOrGetsItsLeaseBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		c, dying := m.Client(t), m.Client(t)
		config := func(c *sdk.Client) waitqueue.Config {
			s := must.Have(sdk.NewSession(t.Context(), c, sdk.WithTTL(time.Hour)))(t)
			t.Cleanup(s.Orphan)
			return waitqueue.Config{Session: s, Prefix: "job/"}
		}
		first, dead, living := must.Have(waitqueue.Enter(t.Context(), config(c)))(t), config(dying), config(c)
		served := make(chan error, 2)
		for _, cfg := range []waitqueue.Config{dead, living} {
			cfg.Remote = true
			go func() { _, err := waitqueue.Enter(t.Context(), cfg); served <- err }()
			<-time.After(3 * waitqueue.ParkTTL)
		}
		dying.Close()
		<-served
		begun := time.Now()
		if err := errors.Join(first.Leave(t.Context()), <-served); err != nil || time.Since(begun) > 2*waitqueue.ParkTTL {
			t.Fatalf("got %v after %v", err, time.Since(begun))
		}
		<-time.After(time.Second)
		kv, _ := must.Have(c.Get(t.Context(), "job/", sdk.WithPrefix()))(t).First()
		if kv.Lease != living.Session.Lease() {
			t.Errorf("the holder's key is %+v; want it on the session's lease", kv)
		}
		if leases := must.Have(c.Leases(t.Context()))(t); len(leases) != 3 {
			t.Errorf("got the leases %x; want only the three session leases", leases)
		}
	})
}

func TestAnUncontendedLockTakesTwoCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, wire := recipetest.Wired(t, membertest.Open(t).Dial)
		m := lock.NewMutex(recipetest.Session(t, c, sdk.WithTTL(time.Hour)), "job")
		wire.Count("")
		if err := must.Have(m.Lock(t.Context()))(t).Unlock(t.Context()); err != nil {
			t.Fatal(err)
		}
		<-time.After(time.Second)
		if n := wire.Count(""); n != 2 {
			t.Errorf("got %d calls; want 2", n)
		}
	})
}

func TestNestedSemaphoreFailsOnlyUnsatisfiableRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		defer synctest.Wait() // wait until the short lease is revoked
		c := membertest.Open(t).Client(t)
		db := semaphore.New(recipetest.Session(t, c), "db", 3)
		held := must.Have(db.Acquire(t.Context(), 2))(t)
		must.Have(c.Put(t.Context(), "db/eu", []byte("2")))(t)
		if _, err := db.Acquire(t.Context(), 2); !errors.Is(err, waitqueue.ErrUnrelated) {
			t.Errorf("got %v; want ErrUnrelated", err)
		}
		time.AfterFunc(time.Second, func() { _ = held.Release(t.Context()) })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		must.Have(db.Acquire(ctx, 1))(t)
	})
}

func TestUnrelatedKeyDoesNotBlockBarrierLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		inside := must.Have(barrier.NewDouble(recipetest.Session(t, c), "job", 1).Enter(t.Context()))(t)
		must.Have(c.Put(t.Context(), "job/last-run", []byte("1")))(t)
		if err := inside.Leave(t.Context()); err != nil {
			t.Error(err)
		}
	})
}
