package sweep

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/forget"
	"github.com/musterhq/muster/sdk"
)

// ruleState returns the input of the rules as a member has it for root.
func (f *fixture) ruleState() *problem.State {
	v := f.member.View()
	registry, err := f.sweeper.registry(f.Context(), v.KV.Rev())
	f.ok(err)

	var index hosts.Index
	now := time.Now().Add(f.skew)
	return &problem.State{
		Now: now, Registry: registry, Unwell: new(problem.Index).Unwell(registry),
		Hosts: index.Source(v, registry, nil), Vanished: index.Vanished(v),
		History:  new(outageRecords).history(v, f.member.Journal, now),
		Readable: func(interval.Range) bool { return true },
	}
}

// problems applies the rules, and reports whether a problem is critical.
func (f *fixture) problems() (ids []string, pages bool) {
	for _, found := range problem.Find(f.ruleState()) {
		ids, pages = append(ids, found.Describe().ID), pages || found.Severity == problem.Critical
	}
	return ids, pages
}

func (f *fixture) wantPage(want bool) {
	f.Helper()
	if ids, got := f.problems(); got != want {
		f.Fatalf("critical is %t, want %t; the problems are %v", got, want, ids)
	}
}

func webOn(node string) registry.Ref { return registry.Ref{NS: "default", Svc: "web", ID: node} }

func (f *fixture) setHealth(node string, lease int64, status registry.Status) {
	health := registry.Health{Status: status, SinceUnixMS: time.Now().UnixMilli()}
	f.done(f.client.Put(f.Context(), webOn(node).HealthKey(), health.Encode(), sdk.WithLease(lease)))
}

func (f *fixture) override(key, admin string) {
	o := registry.Override{Admin: admin}
	f.done(f.client.Put(f.Context(), key, o.Encode()))
}

func (f *fixture) expect(minHealthy uint32) {
	policy := registry.Service{NS: "default", Name: "web", MinHealthy: minHealthy}
	f.done(f.client.Put(f.Context(), registry.ServiceKey("default", "web"), policy.Encode()))
}

// startFailing starts a host whose instance of web fails its check.
func (f *fixture) startFailing(node string) {
	lease := f.keptLease()
	f.record(node, hostrecord.Host{Lease: lease, Services: []string{"web"}})
	f.register("web", node, lease)
	f.setHealth(node, lease, registry.StatusCritical)
}

func TestOutageEnds(t *testing.T) {
	for name, end := range map[string]func(f *fixture){
		"healthy instance": func(f *fixture) { f.register("web", "h2", f.keptLease()) },
		"failover":         func(f *fixture) { f.offerFailover("web", "eu") },
		"service forget":   func(f *fixture) { f.done(forget.Service(f.Context(), f.client, "default", "web")) },
		"node forget":      func(f *fixture) { f.forget("h1") },
		"retention":        func(f *fixture) { f.skew = hostrecord.Retention },
		"short job": func(f *fixture) {
			f.override(registry.NodeOverrideKey("h1"), registry.AdminDrain)
			f.remove(f.register("web", "h2", f.keptLease()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			testSweep(t, func(f *fixture) {
				f.startFailing("h1")
				f.run(outageAfter + time.Second)
				f.kept = nil
				f.expire()
				f.wantPage(true)
				f.wantIdle()

				end(f)
				f.run(time.Second)
				f.wantPage(false)
				f.newLeader()
				f.wantIdle()
				f.wantKeys(hostrecord.VanishedPrefix, "")
			})
		})
	}
}

func TestRemovalEndsOnlyAnOutageOfStartingInstances(t *testing.T) {
	const up, starting, critical = registry.StateUp, registry.StateStarting, registry.StatusCritical
	stick := func(p *program) { // as a registrar does
		p.start(starting, critical)
		p.run(time.Second)
		p.start(up, critical)
	}
	outage := func(p *program) { p.run(outageAfter + time.Second) }
	for name, c := range map[string]struct {
		history func(*program)
		pages   bool
	}{
		"stuck": {func(p *program) { stick(p); outage(p) }, false},
		"compacted": {func(p *program) {
			stick(p)
			p.run(time.Second)
			p.forgetHistory()
			outage(p)
			p.forgetPast()
		}, false},
		"minimum": {func(p *program) { stick(p); p.expect(1); outage(p) }, true},
		"had passed": {func(p *program) {
			p.start(starting, critical)
			p.start(up, registry.StatusPassing)
			p.failCheck()
			outage(p)
		}, true},
		"crash before": {func(p *program) {
			p.start(up, registry.StatusPassing)
			p.crash()
			stick(p)
			outage(p)
		}, true},
		"crash during": {func(p *program) { stick(p); outage(p); p.crash(); stick(p) }, true},
		"expiry":       {func(p *program) { stick(p); outage(p); p.losePower() }, true},
		"older record": {func(p *program) {
			stick(p)
			record := hostrecord.Vanished{Since: hostrecord.Time(time.Now()), Instance: "h1", Node: "h1", Outage: true}
			p.done(p.client.Put(p.Context(), hostrecord.VanishedKey("default", "web"), hostrecord.Encode(record)))
			outage(p)
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			testSweep(t, func(f *fixture) {
				p := &program{fixture: f, source: sources["container"]}
				c.history(p)
				p.run(time.Second)
				p.wantPage(true)
				p.stop()
				p.run(time.Second)
				p.wantPage(c.pages)
			})
		})
	}
}

func TestLostHostStopsCountingOnceItIsReplaced(t *testing.T) {
	const absent = registry.StateDraining + 1
	for name, c := range map[string]struct {
		beside, after registry.State // the state of another instance before and after the loss, if any
		lasts         time.Duration
		pages         bool
	}{
		"survivor":       {beside: registry.StateUp, after: absent, pages: true},
		"replacement":    {beside: absent, after: registry.StateUp, lasts: time.Second},
		"short job":      {beside: absent, after: registry.StateUp},
		"never started":  {beside: registry.StateStarting, after: absent, pages: true},
		"no replacement": {beside: absent, after: absent, pages: true},
	} {
		t.Run(name, func(t *testing.T) {
			testSweep(t, func(f *fixture) {
				lease := f.lease()
				f.record("h1", hostrecord.Host{Lease: lease, Services: []string{"web"}})
				f.register("web", "h1", lease)
				start := func(state registry.State) {
					if state != absent {
						f.register("web", "h2", f.keptLease(), func(in *registry.Instance) { in.State = state })
					}
				}
				start(c.beside)
				f.expire()
				start(c.after)
				f.run(c.lasts)
				f.remove(webOn("h2").InstanceKey())
				f.run(time.Second)

				f.forgetPast()
				f.wantIdle()
				f.wantPage(c.pages)
				if got := f.host("h1").Services; len(got) != 1 {
					f.Errorf("the host lists the services %q, want web", got)
				}
			})
		})
	}
}

func TestOutageSurvivesForgettingOneOfItsHosts(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.startFailing("h1")
		f.startFailing("h2")
		f.run(outageAfter + time.Second)
		f.kept = f.kept[1:]
		f.expire()
		f.override(registry.NodeOverrideKey("h2"), registry.AdminDrain)
		f.forget("h1")
		f.run(time.Second)
		f.wantPage(true)
	})
}

func TestShortFailuresDoNotAddUpToAnOutage(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.startFailing("h1")
		for range 3 {
			f.run(outageAfter - 2*time.Second)
			f.wantKeys(hostrecord.VanishedPrefix, "")
			f.setHealth("h1", f.kept[0], registry.StatusPassing)
			f.run(roundEvery)
			f.setHealth("h1", f.kept[0], registry.StatusCritical)
		}
	})
}

func TestOutageOfAMissingServiceEndsWithItsMinimum(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.expect(1)
		f.run(outageAfter + time.Second)
		f.wantPage(true)
		f.wantIdle()

		f.expect(0)
		f.run(time.Second)
		f.wantPage(false)
		f.wantKeys(hostrecord.VanishedPrefix, "")
	})
}

func TestForgettingEndsAnOutageThatFollowedADrain(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.register("web", "h1", f.keptLease())
		f.override(webOn("h1").OverrideKey(), registry.AdminDrain)
		f.remove(f.register("web", "h2", f.keptLease()))
		f.run(outageAfter + time.Second)
		f.wantPage(true)

		f.done(forget.Service(f.Context(), f.client, "default", "web"))
		f.run(outageAfter + time.Second)
		f.wantPage(false)
	})
}
