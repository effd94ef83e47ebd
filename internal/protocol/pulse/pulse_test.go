package pulse_test

import (
	"context"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// bubble runs a test with a member, in simulated time.
func bubble(t *testing.T, test func(*testing.T, *membertest.Member)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(t, membertest.Open(t)) })
}

// withAndWithoutPulse runs a test against a member that sends beats and audits, and one that does not.
func withAndWithoutPulse(t *testing.T, test func(*testing.T, *membertest.Member, *client)) {
	t.Parallel()
	for name, old := range map[string]bool{"pushed": false, "polled": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *membertest.Member) { test(t, m, connect(t, m, "", old)) })
		})
	}
}

func TestCachesStayCurrentAndNoticeAnOutageWithinTwoIntervals(t *testing.T) {
	withAndWithoutPulse(t, func(t *testing.T, m *membertest.Member, c *client) {
		a, b := c.cache(t, "a/"), c.cache(t, "b/")
		time.Sleep(pulse.Overdue)
		sent := c.during(time.Minute)
		rev := must.Have(m.Client(t).Put(t.Context(), "elsewhere", nil))(t).Header.Revision
		if quiet := len(sent)+len(c.during(pulse.Overdue)) == 0; quiet == c.old {
			t.Errorf("an idle client sent %v", sent)
		}
		if a.Staleness() != 0 || b.Staleness() != 0 || a.View().Rev() != rev {
			t.Errorf("ages %v and %v, revision %d; want none and %d", a.Staleness(), b.Staleness(), a.View().Rev(), rev)
		}
		c.cut.Store(true)
		time.Sleep(2*cache.DefaultPingInterval + time.Millisecond)
		if _, current := c.tracker.Current(); current || a.Staleness() == 0 || b.Staleness() == 0 {
			t.Errorf("the outage was not noticed: ages %v and %v, tracker current: %t", a.Staleness(), b.Staleness(), current)
		}
	})
}

func TestAStaleCacheNeverPollsAnOverloadedMember(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		c := connect(t, m, "", false)
		keys := c.cache(t, "a/")
		time.Sleep(pulse.Overdue)
		c.slow.Store(true)
		first := c.during(3*cache.DefaultPingInterval + time.Millisecond)["Range"]
		time.Sleep(2 * time.Minute)
		later := c.during(12 * cache.DefaultPingInterval)["Range"]
		if keys.Staleness() == 0 || first != 0 || later != 0 || !c.tracker.Patient() {
			t.Errorf("age %v, %d reads in three intervals and later %d in twelve, patient: %t", keys.Staleness(), first, later, c.tracker.Patient())
		}
		c.slow.Store(false)
		time.Sleep(2 * pulse.Overdue)
		if keys.Staleness() != 0 {
			t.Errorf("after the overload, the age is %v", keys.Staleness())
		}
	})
}

func TestARegistrarRepairsItsKeysAndOtherwiseOnlyRenews(t *testing.T) {
	withAndWithoutPulse(t, func(t *testing.T, m *membertest.Member, c *client) {
		cfg := registrar.Config{Services: []registrar.ServiceConfig{{Name: "web", ID: "one", Addr: "10.0.0.1"}}}
		cfg.Node.Name, cfg.Store.Endpoints = "h", []string{"127.0.0.1:1"}
		r := must.Have(registrar.Open(t.Context(), cfg, registrar.Options{Store: registrar.NewStore(c.Client)}))(t)
		defer r.Abandon()
		time.Sleep(80 * time.Second)
		if sent := c.during(90 * time.Second); (len(sent) == 1) == c.old || sent["LeaseKeepAlive"] > 10 {
			t.Errorf("an idle registrar sent %v", sent)
		}
		admin, key := m.Client(t), registry.Ref{NS: "default", Svc: "web", ID: "one"}.InstanceKey()
		stored := func() []sdk.KV { return must.Have(admin.Get(t.Context(), key))(t).KVs }
		want := stored()[0]
		must.Have(admin.Put(t.Context(), key, []byte("overwritten"), sdk.WithLease(want.Lease)))(t)
		time.Sleep(67 * time.Second)
		if string(stored()[0].Value) != string(want.Value) {
			t.Error("the overwritten record was not repaired")
		}
		must.Have(admin.Delete(t.Context(), key))(t)
		time.Sleep(registrar.DefaultTTL * 2 / 5)
		if len(stored()) != 1 {
			t.Error("the deleted record was not repaired within one renewal")
		}
	})
}

func TestARestartedAgentRewritesOneUnchangedInstance(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		c := m.Client(t)
		var cfg registrar.Config
		cfg.Node.Name, cfg.Store.Endpoints, cfg.Lease.File = "h", []string{"127.0.0.1:1"}, filepath.Join(t.TempDir(), "lease.json")
		for _, name := range []string{"a", "b", "c", "d"} {
			cfg.Services = append(cfg.Services, registrar.ServiceConfig{Name: name, Addr: "10.0.0.1"})
		}
		run := func() (written string) {
			before := m.View().KV.Rev()
			r := must.Have(registrar.Open(t.Context(), cfg, registrar.Options{
				Store: registrar.NewStore(c), OnLease: func(hostrecord.Lease) {},
			}))(t)
			defer r.Abandon()
			time.Sleep(15 * time.Second)
			for _, kv := range must.Have(c.Get(t.Context(), registry.Prefix, sdk.WithPrefix()))(t).KVs {
				_, ref, _ := registry.ParseKey(kv.Key)
				if kv.ModRevision > before {
					written += ref.Svc
				}
			}
			return written
		}
		first, second := run(), run()
		cfg.Services[2].Addr = "10.0.0.2"
		if third := run(); first != "abcd" || second != "a" || third != "ac" {
			t.Errorf("the three processes wrote %q, %q and %q", first, second, third)
		}
	})
}

func TestAnAuditRevealsOnlyWhatTheUserMayRead(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		root := m.EnableAuth(t, "u")
		membertest.Grant(t, root, "u", authpb.Permission_READWRITE, "own/")
		membertest.Grant(t, root, "u", authpb.Permission_WRITE, "blind/")
		u := m.Login(t, "u")
		lease := must.Have(u.Grant(t.Context(), time.Minute))(t).ID
		put := func(key string, opts ...sdk.Option) int64 {
			return must.Have(root.Put(t.Context(), key, nil, opts...))(t).Header.Revision
		}
		audit := func() (a pulse.Audit) {
			must.Have(u.KeepAliveOnce(pulse.WithAudit(t.Context(), &a, "own/a", "own/missing", "secret"), lease))(t)
			return a
		}
		own, last := put("own/a", sdk.WithLease(lease)), put("secret")
		want := pulse.Audit{Revision: last, Names: pulse.Add(0, "own/a"), Newest: own, Named: [pulse.MaxAudited]int64{own, 0, -1}}
		want.Contents, want.Repeats = want.Names, true // the value is empty
		if got := audit(); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		put("blind/a", sdk.WithLease(lease))
		if audit() != (pulse.Audit{}) {
			t.Error("the audit covers a key that the user may not read")
		}
	})
}

func TestAClientWithoutWatchesLearnsOfChangesAndOfItsRemoval(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		auth := pb.NewAuthClient(m.EnableAuth(t, "u").Conn())
		c := connect(t, m, "u", false)
		background(t, func(ctx context.Context) { pulse.Keep(ctx, c.Conn()) })
		var members pulse.MemberCache[int]
		fetches := 0
		fetched := func() int {
			return must.Have(members.Get(c.tracker, func() (int, error) { fetches++; return fetches, nil }))(t)
		}
		time.Sleep(3 * pulse.Interval)
		before, current := c.tracker.Current()
		fetched()
		if !current || len(c.during(30*time.Second)) > 0 || fetched() != 1 {
			t.Fatalf("current: %t, fetches: %d, requests: %v", current, fetches, c.sent)
		}

		must.Have(auth.RoleAdd(t.Context(), &pb.AuthRoleAddRequest{Name: "new"}))(t)
		time.Sleep(time.Second)
		if s, _ := c.tracker.Current(); s.AuthRevision != before.AuthRevision+1 || fetched() != 1 {
			t.Errorf("after a new role: got %+v and %d fetches; had %+v", s.Stamp, fetches, before.Stamp)
		}
		if _, err := m.UpdateMember(t.Context(), m.ID(), []string{"http://127.0.0.1:1"}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if fetched() != 2 {
			t.Error("the member list was not fetched after it changed")
		}
		must.Have(auth.UserDelete(t.Context(), &pb.AuthUserDeleteRequest{Name: "u"}))(t)
		for range 2 {
			time.Sleep(time.Second)
			if _, current := c.tracker.Current(); current {
				t.Error("a deleted user still receives beats")
			}
			time.Sleep(20 * time.Second)
		}
	})
}

// etcd's clients would take a beat or a notice for the response of an unknown watcher.
func TestOrdinaryWatchesGetNoBeats(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		c := connect(t, m, "", false)
		c.cache(t, "a/")
		ctx, cancel := context.WithTimeout(t.Context(), 3*pulse.Interval)
		defer cancel()
		if r, err := must.Have(pb.NewWatchClient(c.Conn()).Watch(ctx))(t).Recv(); err == nil {
			t.Errorf("got %v", r)
		}

		c.mu.Lock()
		defer c.mu.Unlock()
		if c.sent["Check"] == 0 {
			t.Error("no health check guarded the ordinary watch")
		}
	})
}
