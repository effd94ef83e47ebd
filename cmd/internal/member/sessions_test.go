package member

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// sessionFixture is a member on a simulated clock, with the helpers of memberFixture.
type sessionFixture struct {
	*memberFixture
	services *catalog.Catalog
	changed  chan struct{}
	stop     func()
}

func openSessionFixture(t *testing.T) *sessionFixture {
	f := &sessionFixture{memberFixture: &memberFixture{T: t, member: membertest.Open(t)}}
	f.changed, f.stop = make(chan struct{}, 1), func() {}
	f.client = f.member.Client(t)
	var err error
	f.services, err = catalog.Open(t.Context(), catalog.Config{Client: f.client, OnChange: func(catalog.Change) { chanutil.Signal(f.changed) }})
	f.ok(err)
	t.Cleanup(func() { f.stop(); f.ok(f.services.Close()) })
	return f
}

// testSessions runs a test while a reaper is at work.
func testSessions(t *testing.T, test func(f *sessionFixture)) {
	slot.Parallel(t)
	synctest.Test(t, func(t *testing.T) {
		f := openSessionFixture(t)
		f.elect()
		test(f)
	})
}

func (f *sessionFixture) newReaper() *sessionReaper {
	return &sessionReaper{
		node: f.member.Node, journal: f.member.Journal, log: slog.New(slog.DiscardHandler),
		registry: func(ctx context.Context, rev int64) (*catalog.Snapshot, error) {
			err := f.services.Await(ctx, rev)
			return f.services.Snapshot(), err
		},
	}
}

// elect replaces the running reaper with one that has no state.
func (f *sessionFixture) elect() {
	f.stop()
	ctx, cancel := context.WithCancel(f.Context())
	var wg sync.WaitGroup
	wg.Go(func() { f.newReaper().run(ctx, f.member.Hub(), f.changed) })
	f.stop = func() { cancel(); wg.Wait() }
}

func (f *sessionFixture) pass(d time.Duration) { f.wait(d); synctest.Wait() }

func (f *sessionFixture) session(id string, s consulstate.Session, opts ...sdk.Option) {
	f.done(f.client.Put(f.Context(), keyspace.ConsulSessions+id, consulstate.Encode(s), opts...))
}

// hold creates a session and its key, which has the same name, the value "v" and flags.
func (f *sessionFixture) hold(id string, s consulstate.Session, opts ...sdk.Option) {
	f.holdKey(id, id, s, opts...)
}

// holdKey is like hold, but the key has its own name.
func (f *sessionFixture) holdKey(key, id string, s consulstate.Session, opts ...sdk.Option) {
	f.session(id, s, opts...)
	l, _ := consulstate.Lock{}.Acquire(id, s)
	f.done(f.client.Txn(f.Context(), sdk.Txn{Then: []sdk.Op{
		sdk.OpPut(key, []byte("v")), sdk.OpPut(keyspace.ConsulFlags+key, []byte("7")), sdk.OpPut(keyspace.ConsulLocks+key, consulstate.Encode(l)),
	}}))
}

// lockOf returns the part of a key's lock record that counts, and the revisions of key and record.
func lockOf(v *machine.View, key string) (l consulstate.Lock, keyRev, recordRev int64) {
	var create int64
	if r, ok := v.KV.Get([]byte(key)); ok {
		create, keyRev = r.CreateRevision(), r.ModRevision()
	}
	if r, ok := v.KV.Get([]byte(keyspace.ConsulLocks + key)); ok {
		l, _ = consulstate.DecodeLock(r.Value(), r.ModRevision())
		recordRev = r.ModRevision()
	}
	return l.For(create), keyRev, recordRev
}

// describeKey returns what a Consul client can find out about a key.
func describeKey(v *machine.View, key string) string {
	l, rev, _ := lockOf(v, key)
	text := "absent"
	if r, ok := v.KV.Get([]byte(key)); ok {
		text = fmt.Sprintf("%s index=%d", r.Value(), l.Index)
	}
	if r, ok := v.KV.Get([]byte(keyspace.ConsulFlags + key)); ok && r.ModRevision() == rev {
		text += " flags=" + string(r.Value())
	}
	if l.Session != "" {
		text += " held"
	}
	if l.Delayed {
		text += " delayed"
	}
	return text
}

func (f *sessionFixture) want(key, want string) {
	f.Helper()
	if got := describeKey(f.member.View(), key); got != want {
		f.Errorf("%s is %q, want %q", key, got, want)
	}
}

func TestEndedSessionFreesItsKeys(t *testing.T) {
	testSessions(t, func(f *sessionFixture) {
		lease := sdk.WithLease(f.lease())
		f.hold("released", consulstate.Session{LockDelay: 15 * time.Second}, lease)
		f.hold("deleted", consulstate.Session{LockDelay: time.Hour, Delete: true}, lease)
		f.hold("overwritten", consulstate.Session{}, lease)
		f.hold("kept", consulstate.Session{})
		own := f.lease()
		f.pass(testTTL - time.Second)
		f.done(f.client.KeepAliveOnce(f.Context(), own))
		f.done(f.client.Put(f.Context(), "overwritten", []byte("w"), sdk.WithLease(own)))
		f.want("released", "v index=1 flags=7 held")
		before := f.rev()

		f.pass(2 * time.Second)
		f.want("released", "v index=1 flags=7 delayed")
		f.want("deleted", "absent delayed")
		f.want("overwritten", "w index=1")
		if _, rev, _ := lockOf(f.member.View(), "released"); rev <= before {
			t.Error("the release did not change the key's revision")
		}
		f.pass(13 * time.Second)
		f.want("released", "v index=1 flags=7 delayed")
		f.pass(2 * time.Second)
		f.want("released", "v index=1 flags=7")
		f.want("overwritten", "absent") // it kept its own lease
		f.pass(45 * time.Second)
		f.want("kept", "v index=1 flags=7 held")
		f.wantKeys(keyspace.ConsulLocks, "kept released")

		before = f.rev()
		f.pass(time.Minute)
		if f.rev() != before {
			t.Error("the idle leader wrote to the store")
		}
	})
}

func TestDestroyedSessionIsDeletedAfterItsKeysAreFree(t *testing.T) {
	testSessions(t, func(f *sessionFixture) {
		f.hold("a", consulstate.Session{LockDelay: time.Millisecond, Delete: true})
		f.pass(time.Second + reapEvery/2)
		f.session("a", consulstate.Session{Ending: true})
		f.pass(0)
		f.want("a", "v index=1 flags=7 held")
		f.wantKeys(keyspace.ConsulSessions, "a")
		f.pass(shortDelay)
		f.want("a", "absent")
		f.wantKeys("/muster/consul/", "")
	})
}

func TestNewLeaderRestartsTheLockDelay(t *testing.T) {
	testSessions(t, func(f *sessionFixture) {
		f.hold("a", consulstate.Session{LockDelay: 15 * time.Second})
		f.remove(keyspace.ConsulSessions + "a")
		f.pass(10 * time.Second)
		f.remove("a")
		f.elect()
		f.pass(14 * time.Second)
		f.want("a", "absent delayed")
		f.pass(2 * time.Second)
		f.wantKeys(keyspace.ConsulLocks, "")
	})
}

func TestSessionsEndWithTheirChecks(t *testing.T) {
	testSessions(t, func(f *sessionFixture) {
		host := func(node string, lost, external bool, checks ...hostrecord.Check) {
			a := hostrecord.Address{Addr: "10.0.0.1", Lost: lost, Details: &hostrecord.Details{External: external, Checks: checks}}
			f.done(f.client.Put(f.Context(), hostrecord.AddressKey(node), hostrecord.Encode(a)))
		}
		disk := func(status string) hostrecord.Check { return hostrecord.Check{ID: "disk", Status: status} }
		nodes := []string{"critical", "left", "lost", "removed", "restarted", "warning"}
		for _, node := range nodes {
			host(node, false, false, disk("passing"))
			f.hold(node, consulstate.Session{Host: node, NodeChecks: []string{"serfHealth"}, Checks: []string{"disk"}})
		}
		host("external", false, true)
		f.hold("external", consulstate.Session{Host: "external", External: true})
		f.hold("unbound", consulstate.Session{Host: "lost"})
		instance := f.register("web", "warning", f.keptLease(), func(in *registry.Instance) { in.ID = "web" })
		health := registry.Health{Checks: map[string]registry.Status{"service": registry.StatusPassing}}
		f.done(f.client.Put(f.Context(),
			registry.Ref{NS: "default", Svc: "web", ID: "web"}.HealthKey(), health.Encode()))
		f.hold("service", consulstate.Session{Host: "warning", ServiceChecks: []consulstate.ServiceCheck{{ID: "service:web"}}})
		f.pass(time.Second)
		f.wantKeys(keyspace.ConsulSessions, "critical external left lost removed restarted service unbound warning")

		host("critical", false, false, disk("critical"))
		host("warning", false, false, disk("warning"))
		host("lost", true, false, disk("passing"))
		host("removed", false, false)
		for _, key := range []string{instance, hostrecord.AddressKey("left"), hostrecord.AddressKey("restarted"), hostrecord.AddressKey("external")} {
			f.remove(key)
		}
		f.pass(time.Second)
		f.wantKeys(keyspace.ConsulSessions, "left restarted unbound warning")
		f.want("lost", "v index=1 flags=7")

		host("restarted", false, false) // the agent publishes its checks a moment later
		f.pass(time.Second)
		host("restarted", false, false, disk("passing"))
		f.pass(restartGrace)
		f.wantKeys(keyspace.ConsulSessions, "restarted unbound warning")
	})
}

func TestSessionsOutlastProvisionalFailures(t *testing.T) {
	testSessions(t, func(f *sessionFixture) {
		f.register("web", "h1", f.keptLease(), func(in *registry.Instance) { in.ID = "web" })
		report := func(status registry.Status, provisional ...string) {
			health := registry.Health{
				Status: status, Checks: map[string]registry.Status{"service": status}, Provisional: provisional,
			}
			f.done(f.client.Put(f.Context(),
				registry.Ref{NS: "default", Svc: "web", ID: "web"}.HealthKey(), health.Encode()))
			f.pass(time.Second)
		}
		report(registry.StatusPassing)
		f.hold("leader", consulstate.Session{Host: "h1", ServiceChecks: []consulstate.ServiceCheck{{ID: "service:web"}}})
		report(registry.StatusCritical, "service")
		f.wantKeys(keyspace.ConsulSessions, "leader")
		report(registry.StatusCritical)
		f.wantKeys(keyspace.ConsulSessions, "")
	})
}

func TestInvalidRecordsDoNoHarm(t *testing.T) {
	testSessions(t, func(f *sessionFixture) {
		f.hold("/protected", consulstate.Session{Delete: true, Ending: true})
		f.hold("newer", consulstate.Session{})
		f.hold("garbled", consulstate.Session{})
		f.done(f.client.Put(f.Context(), "large", nil))
		f.done(f.client.Put(f.Context(), "future", nil))
		for key, value := range map[string]string{
			keyspace.ConsulSessions + "newer": `{"v":2}`, keyspace.ConsulSessions + "garbled": `{`,
			keyspace.ConsulLocks + "future": `{"v":2}`, keyspace.ConsulLocks + "junk": `{}`, keyspace.ConsulLocks + "keyless": `{"v":2}`,
			keyspace.ConsulLocks + "large": `{"v":2}` + strings.Repeat(" ", 512),
		} {
			f.done(f.client.Put(f.Context(), key, []byte(value)))
		}
		f.pass(time.Second)
		f.want("/protected", "v index=1 flags=7 held")
		f.want("newer", "v index=1 flags=7 held")
		f.want("garbled", "v index=1 flags=7")
		f.wantKeys(keyspace.ConsulSessions, "newer")
		f.wantKeys(keyspace.ConsulLocks, "/protected future garbled newer")
	})
}

func TestAUsersSessionsAreLimited(t *testing.T) {
	testSessions(t, func(f *sessionFixture) {
		large := consulstate.Session{Name: strings.Repeat("n", 16_000)}
		fit := consulstate.MaxUserBytes / (len(keyspace.ConsulSessions+keyspace.NewSessionID("a")) + len(consulstate.Encode(large)))
		add := func(user string) string {
			id := keyspace.NewSessionID(user)
			f.session(id, large)
			return keyspace.ConsulSessions + id
		}
		want := func(prefix string, n int) {
			t.Helper()
			f.pass(time.Second)
			res, err := f.client.Get(f.Context(), prefix, sdk.WithPrefix(), sdk.WithCountOnly())
			f.ok(err)
			if int(res.Count) != n {
				t.Errorf("%d sessions under %s, want %d", res.Count, prefix, n)
			}
		}
		first := add("a")
		for range fit - 1 {
			add("a")
		}
		want(keyspace.SessionsOf("a"), fit)
		want(add("a"), 0)
		want(add("b"), 1)
		f.elect()
		want(keyspace.SessionsOf("a"), fit)
		f.done(f.client.Delete(f.Context(), first))
		want(add("a"), 1)
	})
}

func TestANewLeaderEndsTheNewestSessionsBeyondTheLimit(t *testing.T) {
	testSessions(t, func(f *sessionFixture) {
		large := consulstate.Session{Name: strings.Repeat("n", 16_000)}
		owner := strings.TrimPrefix(keyspace.SessionsOf("a"), keyspace.ConsulSessions)
		id := func(n int) string { return fmt.Sprintf("%s%04d", owner, n) }
		fit := consulstate.MaxUserBytes / (len(keyspace.ConsulSessions+id(0)) + len(consulstate.Encode(large)))
		f.stop()
		for n := fit; n >= 0; n-- { // the newest session has the lowest ID
			f.session(id(n), large)
		}
		f.elect()
		f.pass(time.Second)
		for n := range fit + 1 {
			if ended := hasEnded(f.member.View(), keyspace.ConsulSessions+id(n)); ended != (n == 0) {
				t.Errorf("session %d: ended = %t, want %t", n, ended, n == 0)
			}
		}
	})
}

func TestKeysAreFreedInAFullStore(t *testing.T) {
	testSessions(t, func(f *sessionFixture) {
		var ids []string
		for i := range 2*maxReaperBatch + 1 {
			ids = append(ids, fmt.Sprint("k", i))
			f.hold(ids[i], consulstate.Session{LockDelay: time.Second, Delete: i == 0})
		}
		// The record of this key is too large for the reserve.
		long := strings.Repeat("k", 5000)
		f.holdKey(long, "long", consulstate.Session{})
		alarm := func(action pb.AlarmRequest_AlarmAction) {
			f.done(pb.NewMaintenanceClient(f.client.Conn()).Alarm(f.Context(), &pb.AlarmRequest{Action: action, MemberID: f.member.ID(), Alarm: pb.AlarmType_NOSPACE}))
		}
		alarm(pb.AlarmRequest_ACTIVATE)
		l, _ := consulstate.Lock{}.Acquire("k1", consulstate.Session{})
		acquire := sdk.Txn{Then: []sdk.Op{sdk.OpPut(keyspace.ConsulLocks+"new", consulstate.Encode(l))}}
		if _, err := f.client.Txn(f.Context(), sdk.Txn{Then: []sdk.Op{sdk.OpTxn(acquire)}}); err == nil {
			t.Error("a full store accepted a new holder")
		}
		f.done(f.client.Delete(f.Context(), keyspace.ConsulSessions, sdk.WithPrefix()))
		f.pass(3 * time.Second)
		f.want(ids[0], "absent")
		for _, id := range ids[1:] {
			f.want(id, "v index=1 flags=7")
		}
		f.want(long, "v index=1 flags=7 held")
		alarm(pb.AlarmRequest_DEACTIVATE)
		f.pass(reaperRetryAfter)
		f.want(long, "v index=1 flags=7")
	})
}
