package waitqueue_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/barrier"
	"github.com/musterhq/muster/recipes/counter"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/sdk"
)

// expiry is the longest time that it takes for a key to be deleted after renewals of its short
// lease (see waitqueue.ParkTTL) have stopped.
const expiry = waitqueue.ParkTTL + 3*time.Second

func longSession(t *testing.T, c *sdk.Client) *sdk.Session {
	return recipetest.Session(t, c, sdk.WithTTL(time.Hour))
}

// cuttable opens a client. It also returns a function that connects or disconnects that client.
func cuttable(t *testing.T, m *membertest.Member) (*sdk.Client, func(connected bool)) {
	network := new(membertest.Network)
	network.Set("m:1", m)
	c := must.Have(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"m:1"}, Dial: network.Dial}))(t)
	t.Cleanup(func() { c.Close() })
	return c, func(connected bool) {
		if connected {
			network.Set("m:1", m)
		} else {
			network.Set("m:1", nil)
		}
	}
}

func wantKeys(t *testing.T, c *sdk.Client, prefix string, want int64) {
	t.Helper()
	if r := must.Have(c.Get(t.Context(), prefix, sdk.WithPrefix()))(t); r.Count != want {
		t.Fatalf("got %+v under %q; want %d keys", r.KVs, prefix, want)
	}
}

func TestDisconnectedWaiterExpiresAndRejoins(t *testing.T) {
	forEachRecipe(t, func(t *testing.T, m *membertest.Member, r recipe) {
		if !r.waits {
			return
		}
		c := m.Client(t)
		remote, connect := cuttable(t, m)
		first, s := must.Have(r.acquire(t.Context(), longSession(t, c)))(t), longSession(t, remote)
		done := make(chan error, 1)
		go func() { _, err := r.acquire(t.Context(), s); done <- err }()
		<-time.After(time.Minute)
		wantKeys(t, c, "job/", 2)
		connect(false)
		<-time.After(expiry)
		wantKeys(t, c, "job/", 1)
		connect(true)
		<-time.After(20 * time.Second)
		wantKeys(t, c, "job/", 2)
		must.Have(c.Delete(t.Context(), first.Key()))(t)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		<-time.After(time.Minute)
		kv, _ := must.Have(c.Get(t.Context(), "job/", sdk.WithPrefix()))(t).First()
		if leases := must.Have(c.Leases(t.Context()))(t); kv.Lease != s.Lease() || len(leases) != 2 {
			t.Errorf("got key %+v and leases %x; want the key on its session's lease, and no short lease", kv, leases)
		}
	})
}

func TestWaitersShareALeaseButNotALostPermission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		root := m.EnableAuth(t, "app")
		membertest.Grant(t, root, "app", authpb.Permission_READWRITE, "job0/", "job1/", "job2/")
		holder, s := longSession(t, root), longSession(t, m.Login(t, "app"))
		var holders []*waitqueue.Waiter
		var calls []<-chan error
		for i := range 3 {
			prefix := fmt.Sprintf("job%d/", i)
			holders = append(holders, must.Have(waitqueue.Enter(
				t.Context(), waitqueue.Config{Session: holder, Prefix: prefix},
			))(t))
			calls = append(calls, enterLater(t.Context(), waitqueue.Config{Session: s, Prefix: prefix, Park: true}))
		}
		if leases := must.Have(root.Leases(t.Context()))(t); len(leases) != 3 {
			t.Errorf("got the leases %x; want two sessions and one short lease", leases)
		}
		before := must.Have(root.Get(t.Context(), "job", sdk.WithPrefix()))(t).Header.Revision
		revoke := &pb.AuthRoleRevokePermissionRequest{Role: "app", Key: []byte("job0/"), RangeEnd: []byte("job00")}
		must.Have(pb.NewAuthClient(root.Conn()).RoleRevokePermission(t.Context(), revoke))(t)
		if err := errors.Join(holders[0].Leave(t.Context()), <-calls[0]); !errors.Is(err, sdk.ErrPermissionDenied) {
			t.Errorf("got %v; want ErrPermissionDenied", err)
		}
		<-time.After(expiry)
		wantKeys(t, root, "job0/", 0)
		r := must.Have(root.Get(t.Context(), "job", sdk.WithPrefix(), sdk.WithMaxCreateRev(before)))(t)
		if len(r.KVs) != 4 {
			t.Errorf("got %+v; want the other waiters in their places", r.KVs)
		}
		if err := errors.Join(holders[1].Leave(t.Context()), <-calls[1], holders[2].Leave(t.Context()), <-calls[2]); err != nil {
			t.Error(err)
		}
	})
}

func TestADelayedParkingCannotMoveAHeldKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		c, wire := recipetest.Wired(t, m.Dial)
		holder := must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{
			Session: longSession(t, m.Client(t)), Prefix: "job/",
		}))(t)
		s, late := longSession(t, c), make(chan func() error, 1)
		wire.At("put job/", recipetest.Pass, recipetest.After(recipetest.Hold(late), func() { _ = holder.Leave(t.Context()) }))
		p := must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{Session: s, Prefix: "job/", Park: true}))(t)
		_ = (<-late)()
		<-time.After(expiry)
		if err := p.Verify(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

func TestADoubleBarrierDoesNotAdmitARevokedSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		revoked := longSession(t, c)
		go func() { _, _ = barrier.NewDouble(revoked, "job", 2).Enter(t.Context()) }()
		<-time.After(time.Second)
		if err := c.Revoke(t.Context(), revoked.Lease()); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := barrier.NewDouble(longSession(t, c), "job", 2).Enter(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v; want to wait for a second participant", err)
		}
	})
}

func TestALateCreationIsFencedOrDeleted(t *testing.T) {
	for _, grant := range []string{"job", "job/"} {
		synctest.Test(t, func(t *testing.T) {
			m := membertest.Open(t)
			root := m.EnableAuth(t, "app")
			membertest.Grant(t, root, "app", authpb.Permission_READWRITE, grant)
			s := longSession(t, m.Login(t, "app"))
			p := must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{Session: s, Prefix: "job/"}))(t)
			create := p.DelayCreation()
			if err := p.Leave(t.Context()); err != nil {
				t.Fatal(err)
			}
			if created := must.Have(create(t.Context()))(t); created != (grant == "job/") {
				t.Errorf("grant on %q: the delayed request created the key: %v", grant, created)
			}
			<-time.After(15 * time.Second)
			wantKeys(t, root, "job", 0)
			must.Have(create(t.Context()))(t)
			<-time.After(time.Second)
			wantKeys(t, root, "job", 0)
		})
	}
}

func TestALostResponseLeavesNoFence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, wire := recipetest.Wired(t, membertest.Open(t).Dial)
		wire.At("put job/", recipetest.LoseResponse)
		err := must.Have(lock.NewMutex(longSession(t, c), "job").Lock(t.Context()))(t).Unlock(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		wantKeys(t, c, "job", 0)
	})
}

func TestADenialNamesTheGrantOnTheName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		membertest.Grant(t, m.EnableAuth(t, "app"), "app", authpb.Permission_READWRITE, "job/")
		s := longSession(t, m.Login(t, "app"))
		_, acquire := semaphore.New(s, "job", 1).Acquire(t.Context(), 1)
		_, enter := barrier.NewDouble(s, "job", 1).Enter(t.Context())
		_, add := counter.New(s, "job").Add(t.Context(), 1)
		for _, err := range []error{acquire, enter, add, barrier.New(s.Client(), "job").Wait(t.Context())} {
			if !errors.Is(err, sdk.ErrPermissionDenied) || !strings.Contains(err.Error(), `grant-permission ROLE readwrite "job";`) {
				t.Errorf("got %v; want the grant to be named", err)
			}
		}
	})
}

// borrowed returns a waiter configuration like that of a server that waits on behalf of a remote
// client. It uses the client c, and a lease that belongs to the remote client.
func borrowed(t *testing.T, c *sdk.Client, lease int64) waitqueue.Config {
	s := must.Have(sdk.NewSession(t.Context(), c, sdk.WithSessionLease(lease)))(t)
	t.Cleanup(s.Orphan)
	return waitqueue.Config{Session: s, Prefix: "job/", Shared: true, Borrowed: true}
}

func TestTwoCallsOnALeaseKeepThePlaceUntilBothGiveUp(t *testing.T) {
	for quitter := range 2 {
		synctest.Test(t, func(t *testing.T) {
			c := membertest.Open(t).Client(t)
			must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{Session: longSession(t, c), Prefix: "job/"}))(t)
			lease := longSession(t, c).Lease()
			var quit []func()
			for range 2 {
				ctx, cancel := context.WithCancel(t.Context())
				call := enterLater(ctx, borrowed(t, c, lease))
				quit = append(quit, func() { cancel(); <-call })
			}
			quit[quitter]()
			wantKeys(t, c, "job/", 2)
			quit[1-quitter]()
			wantKeys(t, c, "job/", 1)
		})
	}
}

func TestTheKeyOfADeadServerIsSweptOnlyWhileItWaits(t *testing.T) {
	for _, event := range []string{"none", "retry", "release"} {
		t.Run(event, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := membertest.Open(t)
				c := m.Client(t)
				dying, connect := cuttable(t, m)
				go waitqueue.Sweep(t.Context(), c)
				go waitqueue.Sweep(t.Context(), dying)
				synctest.Wait()
				holder := must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{
					Session: longSession(t, c), Prefix: "job/",
				}))(t)
				lease := longSession(t, c).Lease()
				call := enterLater(t.Context(), borrowed(t, dying, lease))
				<-time.After(time.Minute)
				connect(false)
				want := int64(1)
				switch event {
				case "retry":
					want = 2
					retry := enterLater(t.Context(), borrowed(t, c, lease))
					defer func() { <-retry }()
				// Once the holder's key is deleted, a client of etcd's mutex may hold the lock
				// through a key that it did not write itself.
				case "release":
					must.Have(c.Delete(t.Context(), holder.Key))(t)
				}
				<-time.After(expiry)
				wantKeys(t, c, "job/", want)
				connect(true)
				<-time.After(20 * time.Second)
				if err := errors.Join(holder.Leave(t.Context()), <-call); err != nil {
					t.Errorf("the server that came back got %v", err)
				}
				<-time.After(expiry)
				wantKeys(t, c, "job/", 1)
				wantKeys(t, c, "_muster/", 0)
			})
		})
	}
}

func TestADelayedWithdrawalSparesAKeyThatBecameFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		c := m.Client(t)
		frozen, wire := recipetest.Wired(t, m.Dial)
		holder := must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{
			Session: longSession(t, c), Prefix: "job/",
		}))(t)
		ctx, cancel := context.WithCancel(t.Context())
		call := enterLater(ctx, borrowed(t, frozen, longSession(t, c).Lease()))
		wire.At("Txn", recipetest.Pass, recipetest.Before(func() {
			// When the holder leaves, a client of etcd's mutex can acquire the lock through the
			// waiter's key, without writing that key.
			_ = holder.Leave(t.Context())
			<-time.After(2 * time.Second)
		}))
		cancel()
		<-call
		wantKeys(t, c, "job/", 1)
	})
}
