package sweep

import (
	"fmt"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

func TestKeptInstanceEndsOnceItIsReplaced(t *testing.T) {
	type edit = func(*registry.Instance)
	plain := func(*registry.Instance) {}
	standby := func(in *registry.Instance) { in.Priority = 20 }
	named := func(in *registry.Instance) { in.Endpoints[0].Name = "sql" }
	tagged := func(tags ...string) edit { return func(in *registry.Instance) { in.Tags = tags } }
	for name, c := range map[string]struct {
		old, successor edit
		stays          bool
	}{
		"the same priority":         {plain, plain, false},
		"a better priority":         {standby, plain, false},
		"a worse priority":          {plain, standby, false},
		"further tags":              {tagged("primary"), tagged("primary", "v2"), false},
		"a further port name":       {plain, named, false},
		"registered by the SDK":     {plain, func(in *registry.Instance) { in.Owner = "sdk" }, false},
		"a replica":                 {tagged("primary"), tagged("replica"), true},
		"a standby without the tag": {tagged("primary"), standby, true},
		"another zone":              {func(in *registry.Instance) { in.Locality.Zone = "a" }, plain, true},
		"a missing port name":       {named, plain, true},
		"a canary":                  {plain, func(in *registry.Instance) { in.Weight = 1 }, true},
		"a draining one":            {plain, func(in *registry.Instance) { in.State = registry.StateDraining }, true},
	} {
		testSilence(t, name, func(f *fixture) {
			f.register("db", "h1", f.startAgent("h1", "db", f.lease()).Lease, c.old)
			f.expire()
			f.register("db", "h2", f.keptLease(), at("10.0.0.2", 80), c.successor)
			f.run(takeoverTime - 2*time.Second)
			f.newLeader()
			f.run(time.Second)
			f.wantKeys(keyspace.Kept, "db/h1")

			f.run(2 * time.Second)
			if !c.stays {
				f.wantKeys(keyspace.Kept, "")
				return
			}
			ref := registry.Ref{NS: "default", Svc: "db", ID: "h1"}
			stored, _ := f.member.View().KV.Get([]byte(kept.Key(ref)))
			r, err := kept.Decode(ref, stored.Value())
			f.ok(err)
			if want := len(r.Instance.Tags) > 0 || r.Instance.Locality.Zone != ""; r.Displaced != want {
				f.Errorf("displaced is %t, want %t", r.Displaced, want)
			}
		})
	}
}

func TestStandbyReplacesAPrimaryOnlyInTheLookupsThatItMatches(t *testing.T) {
	for _, policy := range []string{`{}`, `{"best_priority_only":true}`} {
		testSilence(t, policy, func(f *fixture) {
			f.done(f.client.Put(f.Context(), registry.ServiceKey("default", "web"), []byte(policy)))
			f.register("web", "h9", f.keptLease(), at("10.0.0.9", 80), func(in *registry.Instance) {
				in.Priority, in.Tags = 20, []string{"replica", "a"}
			})
			f.loseThree(func() {
				for _, node := range []string{"h1", "h2", "h3"} {
					f.register("web", node, f.host(node).Lease, func(in *registry.Instance) {
						in.Tags = []string{"primary", "a"}
					})
				}
			})
			f.run(2 * takeoverTime)

			ref := registry.Ref{NS: "default", Svc: "web", ID: "h1"}
			stored, _ := f.member.View().KV.Get([]byte(kept.Key(ref)))
			r, err := kept.Decode(ref, stored.Value())
			f.ok(err)
			if !r.Displaced || !hasLeft(r, []label{{tag: "a"}}) || hasLeft(r, []label{{tag: "primary"}}) {
				f.Errorf("got %+v, want it to stay only in the lookups of the tag primary", r)
			}
		})
	}
}

func TestTakeoverTimeRestartsOnlyIfTheInstanceIsNeeded(t *testing.T) {
	for status, want := range map[registry.Status]string{
		registry.StatusPassing: "", registry.StatusCritical: "db/h1",
	} {
		testSilence(t, fmt.Sprint(status), func(f *fixture) {
			f.startAgent("h1", "db", f.lease())
			f.expire()
			f.startAgent("h2", "db", f.keptLease())
			successor := registry.Ref{NS: "default", Svc: "db", ID: "h2"}
			for _, health := range []registry.Health{{Status: status}, {Status: registry.StatusPassing}} {
				f.run(takeoverTime / 3)
				f.done(f.client.Put(f.Context(), successor.HealthKey(), health.Encode()))
			}
			f.run(takeoverTime / 2)
			f.wantKeys(keyspace.Kept, want)
		})
	}
}

func TestOnlyNewInstancesReplaceThoseOfAMassExpiry(t *testing.T) {
	testSilence(t, "three of six", func(f *fixture) {
		start := func(nodes ...string) {
			for _, node := range nodes {
				f.startAgent(node, "web", f.keptLease())
			}
			f.run(takeoverTime + time.Second)
		}
		start("h4", "h5", "h6")
		f.loseThree(func() {})
		start("h7", "h8")
		f.wantKeys(keyspace.Instances+"default/web/", "h1 h2 h3 h4 h5 h6 h7 h8")
		start("h9")
		f.wantKeys(keyspace.Instances+"default/web/", "h4 h5 h6 h7 h8 h9")
	})
}

func TestEarlierInstancesReplaceThoseOfStoppedAgents(t *testing.T) {
	old, others := []string{"h1", "h2", "h3"}, []string{"h4", "h5", "h6"}
	for name, c := range map[string]struct {
		tags             []string
		othersRestart    bool
		registered, kept string
	}{
		"same tags":  {registered: "h4 h5 h6"},
		"other tags": {tags: []string{"v1"}, registered: "h4 h5 h6", kept: "h1 h2 h3"},
		"an upgrade": {othersRestart: true, registered: "h1 h2 h3 h4 h5 h6"},
	} {
		testSilence(t, name, func(f *fixture) {
			for _, node := range others {
				f.startAgent(node, "web", f.keptLease())
			}
			f.run(takeoverTime)
			f.loseThree(func() {
				for _, node := range old {
					h := f.host(node)
					h.Stopped = time.Now()
					f.record(node, h)
					f.register("web", node, h.Lease, func(in *registry.Instance) { in.Tags = c.tags })
				}
			})
			for _, node := range others {
				if c.othersRestart {
					h := f.host(node)
					h.Started = time.Now()
					f.record(node, h)
				}
			}

			f.run(takeoverTime)
			f.newLeader()
			f.run(2 * returnTime)
			f.wantKeys(keyspace.Instances+"default/web/", c.registered)
			f.wantKeys(keyspace.Kept+"default/web/", c.kept)
		})
	}
}

func TestExpiredInstanceYieldsItsAddressToANewHost(t *testing.T) {
	for prefix, nodes := range map[string][]string{
		keyspace.Kept: {"h1", "h2"}, keyspace.Instances: {"h1", "h2", "h3"},
	} {
		testSilence(t, path.Base(prefix), func(f *fixture) {
			f.record("neighbour", hostrecord.Host{Addr: "10.0.0.2", Lease: f.keptLease()})
			f.run(2 * time.Second)
			for _, node := range nodes {
				f.startAgent(node, "web", f.lease())
			}
			f.expire()

			f.record("neighbour", hostrecord.Host{Addr: "10.0.0.2", Lease: f.keptLease()}) // it restarts
			f.record("new", hostrecord.Host{Addr: "10.0.0.1", Lease: f.keptLease()})
			f.newLeader()
			f.run(time.Second)
			f.wantKeys(prefix+"default/web/", strings.Join(nodes[1:], " "))
		})
	}
}
