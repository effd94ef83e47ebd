package catalog_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func TestOnlyRequiredServicesAreFollowed(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.write("inst web/a 10.0.0.1:80 node=h1", "inst db/a 10.0.0.1:81 node=h1")
		h.start()
		s := h.require(svc("web"), svc("none"), catalog.NodeTopic("", "h1"), catalog.AddrTopic("", netip.MustParseAddr("10.0.0.1")))
		h.want("at first", "web[a] none[] db?", "web", "none", "db")
		if !s.Partial() || s.Knows(svc("db")) || s.Knows(catalog.AllTopic()) || s.Service("", "db") != nil || s.Instance("", "db", "a") == nil {
			t.Error("an instance on a followed node makes its service look known, or is missing")
		}
		if !s.Knows(svc("a/b")) || !s.Knows(catalog.NodeTopic("mars", "h1")) {
			t.Error("a name that cannot exist is not known to be absent")
		}

		h.takeChanges()
		h.await(h.write("inst db/b 10.0.0.2:81 node=h2"))
		if changes := h.takeChanges(); len(changes) > 0 {
			t.Errorf("a service that is not followed caused %+v", changes)
		}
		after := h.await(h.write("inst none/a 10.0.0.3:80 node=h1"))
		ch := h.takeChanges()
		if len(ch) != 1 || fmt.Sprint(ch[0].Services, ch[0].Hosts, ch[0].Learned) != "[default/none] [{ h1}] []" {
			t.Errorf("the changes are %+v", ch)
		}
		if after.Service("", "web") != s.Service("", "web") || s.Service("", "none") != nil {
			t.Error("an unchanged service was rebuilt, or an old snapshot changed")
		}
		if got := h.c.Following(); got.Services != 2 || got.Absent != 0 || got.Others != 2 || got.AllInUse {
			t.Errorf("Following() = %+v", got)
		}
	})
}

func TestOutageKeepsFollowedServicesAndFailsNewOnesAtOnce(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.write("inst web/a 10.0.0.1:80", "inst db/a 10.0.0.1:81")
		h.start()
		h.require(svc("web"), svc("none"))
		h.pass(20 * time.Second)
		if h.c.Staleness() != 0 || h.c.Err() != nil {
			t.Fatalf("an idle catalog is %v old: %v", h.c.Staleness(), h.c.Err())
		}
		h.disconnect()
		catalog.Idle(h.c, 30*24*time.Hour)
		h.pass(40 * time.Second)
		if h.c.Staleness() < 40*time.Second || h.c.Err() == nil {
			t.Errorf("after 40 s, the catalog is %v old: %v", h.c.Staleness(), h.c.Err())
		}
		start := time.Now()
		if _, err := h.c.Require(t.Context(), svc("web"), svc("db")); !errors.Is(err, catalog.ErrNotFollowed) || time.Since(start) > 0 {
			t.Errorf("Require returned %v after %v", err, time.Since(start))
		}
		h.want("during the outage", "web[a] none[] db?", "web", "none", "db")

		h.write("inst web/b 10.0.0.2:80")
		h.connect()
		h.pass(20 * time.Second)
		if h.c.Staleness() != 0 || h.c.Err() != nil {
			t.Errorf("after the outage, the catalog is %v old: %v", h.c.Staleness(), h.c.Err())
		}
		h.want("after the outage", "web[a b] none? db[a]", "web", "none", "db")
	})
}

func TestIdleTopicsAreEvictedWithoutBeingReported(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.write("inst web/a 10.0.0.1:80", "inst db/a 10.0.0.1:81", "inst busy/a 10.0.0.1:82")
		h.start()
		release := h.c.Pin(svc("db"), svc("pinned"))
		names := []string{"web", "busy", "db", "none", "pinned"}
		h.require(svc("web"), svc("busy"), svc("db"), svc("none"), svc("pinned"))
		h.takeChanges()
		idle := func(d time.Duration) {
			catalog.Idle(h.c, d)
			h.c.Snapshot().Knows(svc("busy"))
			h.pass(6 * time.Second)
		}
		idle(9 * time.Minute)
		h.want("after 9 minutes", "web[a] busy[a] db[a] none[] pinned[]", names...)
		idle(7 * 24 * time.Hour)
		h.want("after a week", "web[a] busy[a] db[a] none? pinned[]", names...)
		idle(25 * time.Hour)
		h.want("after 8 days", "web? busy[a] db[a] none? pinned[]", names...)
		release()
		release()
		idle(time.Hour)
		h.want("after the release", "web? busy[a] db[a] none? pinned?", names...)
		if changes := h.takeChanges(); len(changes) > 0 {
			t.Errorf("evictions were reported: %+v", changes)
		}
		h.require(svc("web"))
		h.want("after another use", "web[a]", "web")
	})
}

func TestAbsentNamesDoNotEvictRealOnes(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.write("inst web/a 10.0.0.1:80")
		h.start()
		h.require(svc("web"))
		for batch := range catalog.MaxBrief/catalog.SweepAfter + 2 {
			var topics []catalog.Topic
			for i := range catalog.SweepAfter {
				topics = append(topics, svc(fmt.Sprintf("n%d-%d", batch, i)))
			}
			h.require(topics...)
			h.pass(time.Millisecond)
		}
		h.want("after the flood", "web[a] n0-0? n9-0[]", "web", "n0-0", "n9-0")
		if got := h.c.Following().Absent; got > catalog.MaxBrief+catalog.SweepAfter {
			t.Errorf("%d absent names are followed", got)
		}
	})
}

func TestPinMayNameTheLocalDataCentreBeforeItIsKnown(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.write("key dc/name us", "inst web/a 10.0.0.1:80 node=h1")
		h.disconnect()
		h.start()
		defer h.c.Pin(catalog.NodeTopic("us", "h1"))()
		h.connect()
		h.pass(20 * time.Second)
		if s := h.c.Snapshot(); !s.Knows(catalog.NodeTopic("us", "h1")) || len(s.Node("h1")) != 1 {
			t.Errorf("the node has %v", s.Node("h1"))
		}
	})
}

func TestRefusedTopicStaysUnknown(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.write("inst web/a 10.0.0.1:80", "inst db/a 10.0.0.1:81")
		root := h.member.EnableAuth(t, "app")
		membertest.Grant(t, root, "app", authpb.Permission_READ, registry.Prefix,
			registry.NodeOverrideKey(""), registry.SuspectMark, registry.Prefix+"node/")
		web := registry.Ref{NS: "default", Svc: "web"}
		membertest.Grant(t, root, "app", authpb.Permission_READ, web.InstanceKey(),
			web.HealthKey(), web.OverrideKey(), registry.ServiceKey("default", "web"))
		h.user = "app"
		h.start()
		h.require(svc("web"), svc("db"))
		h.takeChanges()
		_, err := pb.NewAuthClient(root.Conn()).RoleRevokePermission(t.Context(), &pb.AuthRoleRevokePermissionRequest{
			Role: "app", Key: []byte(registry.Prefix), RangeEnd: []byte("/muster/v10"),
		})
		must.Do(h.t, err)
		h.pass(5 * time.Second)
		h.want("without permission", "web[a] db?", "web", "db")
		if ch := h.takeChanges(); len(ch) != 1 || len(ch[0].Services) > 0 || !slices.Equal(ch[0].Refused, []catalog.Topic{svc("db")}) {
			t.Errorf("the changes are %+v", ch)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := h.c.Require(ctx, svc("db")); !errors.Is(err, catalog.ErrNotFollowed) || !errors.Is(err, sdk.ErrPermissionDenied) {
			t.Errorf("Require returned %v", err)
		}
		if _, err := h.c.Require(t.Context(), catalog.AllTopic()); !errors.Is(err, sdk.ErrPermissionDenied) {
			t.Errorf("Require returned %v for the whole registry", err)
		}
		if !h.c.Snapshot().Filtered() || h.c.Following().Refused[svc("db")] == nil {
			t.Errorf("Filtered() = %t, Following() = %+v", h.c.Snapshot().Filtered(), h.c.Following())
		}
		defer h.c.Pin(catalog.AllTopic())()
		if h.c.Following().AllInUse {
			t.Error("the catalog tries to copy a registry that it may not read")
		}
		membertest.Grant(t, root, "app", authpb.Permission_READ, registry.Prefix)
		h.pass(10 * time.Second)
		if h.c.Snapshot().Partial() {
			t.Error("the pinned registry is not copied after the grant")
		}
	})
}

func TestWholeRegistryIsCopiedOnlyWhileItIsUsed(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.write("inst web/a 10.0.0.1:80", "inst db/a 10.0.0.1:81", "inst other/a 10.0.0.1:82")
		h.start()
		h.require(svc("web"))
		if s := h.require(catalog.AllTopic()); s.Partial() || !s.Knows(svc("db")) || !h.c.Following().AllInUse {
			t.Fatal("the snapshot is still partial")
		}
		h.await(h.write("inst other/b 10.0.0.2:82"))
		h.disconnect()
		h.start()
		h.want("after a restart in an outage", "other[a b]", "other")

		h.connect()
		h.pass(20 * time.Second)
		h.takeChanges()
		catalog.Idle(h.c, 21*time.Minute)
		h.pass(6 * time.Second)
		h.want("after 21 idle minutes", "web[a] db[a] other?", "web", "db", "other")
		if ch := h.takeChanges(); len(ch) != 1 || !ch[0].Resync || len(ch[0].Services) > 0 {
			t.Errorf("the changes are %+v", ch)
		}
		h.disconnect()
		h.start()
		h.want("after another restart", "web[a] db[a] other?", "web", "db", "other")
	})
}

func TestEtcdIsCopiedWholeUntilMusterReplacesIt(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.write("inst web/a 10.0.0.1:80", "inst db/a 10.0.0.1:81")
		old := h.member.Clone(t) // has the same history, but no hub
		h.network.Set("a:1", old)
		h.start()
		if s := h.require(svc("web")); s.Partial() || !h.c.Following().Fallback {
			t.Fatal("a server without topics served a partial snapshot")
		}
		h.write("inst web/b 10.0.0.2:80")
		h.await(golden.Write(t, old.Client(t), "inst web/b 10.0.0.2:80"))
		h.pass(time.Second)
		if h.c.Staleness() != 0 || h.c.Err() != nil {
			t.Errorf("the copy is %v old: %v", h.c.Staleness(), h.c.Err())
		}
		h.connect()
		h.pass(70 * time.Second)
		h.want("after the migration", "web[a b] db?", "web", "db")
		if h.c.Following().Fallback || h.c.Staleness() != 0 {
			t.Errorf("Following() = %+v, Staleness() = %v", h.c.Following(), h.c.Staleness())
		}
	})
}

func TestWholeCopyIsServedIfItLoadsBeforeItsLaunchReturns(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.write("inst web/a 10.0.0.1:80")
		h.network.Set("a:1", h.member.Clone(t)) // has no hub
		h.cfg.File = ""                         // saving needs the follower's lock, so synctest.Wait would hang
		h.start()
		catalog.AfterLaunch(h.c, synctest.Wait)
		h.pass(time.Second)
		if s := h.c.Snapshot(); s == nil || s.Service("default", "web") == nil {
			t.Error("the copy is not served")
		}
	})
}

func TestFollowedServicesOfReplacedClusterAreRetained(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.cfg.MaxAge = time.Minute // also limits retention
		_, err := h.writer.Put(t.Context(), hostrecord.AddressKey("h1"), hostrecord.Encode(hostrecord.Address{Addr: "10.0.0.9"}))
		must.Do(h.t, err)
		h.write("inst web/a 10.0.0.1:80 node=h1", "inst web/drained 10.0.0.1:81", `ovr web/drained {"admin":"drain"}`,
			"inst db/a 10.0.0.1:82", "inst back/a 10.0.0.1:83", "inst same/a 10.0.0.1:84")
		h.start()
		names := []string{"web", "db", "back", "same"}
		before := h.require(svc("web"), svc("db"), svc("back"), svc("same"))
		h.takeChanges()

		h.bootstrap()
		h.write("inst back/b 10.0.0.1:83", "inst same/a 10.0.0.1:84")
		h.connect()
		h.pass(5 * time.Second)
		h.want("after the replacement", "web(retained)[a] db(retained)[a] back[b] same[a]", names...)
		s := h.c.Snapshot()
		if ch := h.takeChanges(); len(ch) != 1 || !ch[0].Resync || s.History() == before.History() || s.ServiceRev("", "web") > s.Rev() {
			t.Errorf("the changes are %+v", ch)
		}

		h.await(h.write("inst db/b 10.0.0.2:82"))
		h.start()
		h.pass(time.Second)
		h.want("after a registration and a restart", "web(retained)[a] db[b] back[b] same[a]", names...)
		if host, _ := h.c.Snapshot().Host("h1"); host.Addr != "10.0.0.9" || host.RetainedSince.IsZero() {
			t.Errorf("the host is %+v", host)
		}
		h.disconnect()
		h.pass(time.Minute)
		h.want("after the retention", "web[] db[b] back[b] same[a]", names...)
		if _, ok := h.c.Snapshot().Host("h1"); ok {
			t.Error("the host is still retained")
		}
	})
}

func TestFailoverWorksAndAgesDuringOutage(t *testing.T) {
	inCluster(t, func(t *testing.T, h *followedCluster) {
		h.write("key dc/name us", `svc web {"failover_dcs":["eu"]}`, "inst eu:web/a 10.0.0.1:80", "inst eu:db/a 10.0.0.1:81", "heard eu 0s")
		h.pass(time.Second)
		h.start()
		h.require(svc("web"))
		h.disconnect()
		h.start()
		h.pass(time.Second)
		route := func() catalog.Route {
			return h.c.Snapshot().Route("", "web", func(*catalog.InstanceView) bool { return true })
		}
		eu, err := h.c.Snapshot().In("eu")
		must.Do(h.t, err)
		if r := route(); r.Whole.DC != "eu" || !r.StaleSince.IsZero() || eu.Knows(svc("db")) || eu.Service("", "db") != nil {
			t.Errorf("the route is %+v, and the replica has %v", r, eu.Service("", "db"))
		}
		h.takeChanges()
		h.pass(time.Minute)
		if r, ch := route(), h.takeChanges(); r.StaleSince.IsZero() || len(ch) != 1 || fmt.Sprint(ch[0].Far) != "[default/web]" {
			t.Errorf("a minute later, the route is %+v after %+v", r, ch)
		}
	})
}

func TestScopeIsSpelledAllOrUsed(t *testing.T) {
	for _, want := range []catalog.Scope{catalog.FollowAll, catalog.FollowUsed} {
		text, _ := want.MarshalText()
		got := catalog.Scope(7)
		if err := got.UnmarshalText(text); err != nil || got != want {
			t.Errorf("%s is read as %v, %v", text, got, err)
		}
	}
	if err := new(catalog.Scope).UnmarshalText([]byte("some")); err == nil {
		t.Error("an unknown scope was accepted")
	}
}
