package sweep

import (
	"context"
	"errors"
	"maps"
	"path"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/forget"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/registrytest"
	"github.com/musterhq/muster/sdk"
)

const testSuspectTime = 2 * time.Minute

// testSilence is like testSweep, for a member that grants suspect time.
func testSilence(t *testing.T, name string, test func(f *fixture)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := &fixture{T: t, limits: defaultLimits, suspectTime: testSuspectTime}
			f.member = membertest.OpenWithSuspects(t, node.SuspectConfig{
				Below: registry.Leased(), Mark: registry.SuspectMark, Keep: testSuspectTime,
				Share: 0.15, Least: 20, Owners: 2, Hosts: 3,
				HostOf:   func(key, _ []byte) string { return path.Base(string(key)) },
				Departed: MustExpire,
			})
			f.client = f.member.Client(t)
			f.newLeader()
			test(f)
		})
	})
}

// startAgent stores what the agent of the host hN stores, with one instance at 10.0.0.N.
func (f *fixture) startAgent(node, svc string, lease int64) hostrecord.Host {
	h := hostrecord.Host{Lease: lease, EarlyDetection: true, History: f.member.View().History.String()}
	f.record(node, h)
	f.register(svc, node, lease, at("10.0.0."+node[1:], 80))
	return h
}

// offerFailover lets a service fail over to a linked data centre that has one instance.
func (f *fixture) offerFailover(svc, dc string) {
	remote := registry.Instance{NS: "default", Svc: svc, ID: "far", Node: "far"}
	at("10.2.0.7", 80)(&remote)
	key, value := registrytest.Registered(remote)
	policy := registry.Service{NS: "default", Name: svc, Failover: []string{dc}}
	f.done(f.client.Txn(f.Context(), sdk.Txn{Then: []sdk.Op{
		sdk.OpPut(linkstate.NameKey, []byte("us")),
		sdk.OpPut(linkstate.Key(dc, key), value),
		sdk.OpPut(linkstate.CursorKey(dc), linkstate.Cursor{Heard: time.Now()}.Encode()),
		sdk.OpPut(registry.ServiceKey("default", svc), policy.Encode()),
	}}))
}

func at(addr string, port uint32) func(*registry.Instance) {
	return func(in *registry.Instance) { in.Endpoints = []registry.Endpoint{{Addr: addr, Port: port}} }
}

func (f *fixture) wantMarked(lease int64, want bool) {
	f.Helper()
	if _, got := f.member.View().KV.Get([]byte(suspectKey(lease))); got != want {
		f.Errorf("marked is %t, want %t", got, want)
	}
}

func TestOverdueRenewalMakesAHostSuspect(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(*fixture, hostrecord.Host)
		marked    bool
	}{
		"silence":     {func(*fixture, hostrecord.Host) {}, true},
		"an election": {func(f *fixture, _ hostrecord.Host) { f.newLeader() }, false},
		"an orderly stop": {func(f *fixture, h hostrecord.Host) {
			h.Stopped = time.Now()
			f.record("h1", h)
		}, false},
		"a member stalls": {func(f *fixture, _ hostrecord.Host) {
			f.member.Journal.RecordAbsence(journal.Absence{Member: 7, From: time.Now(), To: time.Now()})
		}, false},
	} {
		testSilence(t, name, func(f *fixture) {
			h, optedOut := f.startAgent("h1", "web", f.lease()), f.startAgent("h2", "web", f.lease())
			optedOut.EarlyDetection = false
			f.record("h2", optedOut)
			f.run(2 * time.Second)
			c.meanwhile(f, h)
			f.run(5500 * time.Millisecond)
			f.wantMarked(h.Lease, c.marked)
			f.run(2 * time.Second)
			f.wantMarked(h.Lease, true)
			f.wantMarked(optedOut.Lease, false)

			f.kept = []int64{h.Lease, optedOut.Lease}
			f.run(time.Second)
			f.wantMarked(h.Lease, false)
			f.wantKeys(keyspace.Kept, "")
		})
	}
}

// fixedSidecars says of each registrar's lease whether a member hears its holder.
type fixedSidecars map[int64]bool

func (s fixedSidecars) SidecarLeases() []int64 { return slices.Collect(maps.Keys(s)) }

func (s fixedSidecars) Unheard(_ context.Context, _ Node, leases []int64) ([]int64, bool) {
	return slices.DeleteFunc(leases, func(id int64) bool { return s[id] }), true
}

func TestOverdueRenewalMakesAnUnheardRegistrarSuspect(t *testing.T) {
	testSilence(t, "dead, paused and relayed", func(f *fixture) {
		dead, paused, relayed := f.lease(), f.lease(), f.lease()
		f.register("web", "h1", dead)
		f.register("web", "h2", paused)
		f.register("web", "h3", relayed)
		f.sweeper.sidecars = fixedSidecars{dead: false, paused: true}
		f.run(5 * time.Second)
		f.wantMarked(dead, false)
		f.run(3 * time.Second)
		f.wantMarked(dead, true)
		f.wantMarked(paused, false)
		f.wantMarked(relayed, false)

		f.kept = []int64{dead}
		f.run(time.Second)
		f.wantMarked(dead, false)
	})
}

func TestAnElectionDoesNotEndAnOverdueMark(t *testing.T) {
	testSilence(t, "restart", func(f *fixture) {
		h := f.startAgent("h1", "web", f.lease())
		f.run(8 * time.Second)
		f.member.Restart(f.T)
		f.newLeader()
		f.run(2 * time.Second)
		f.wantMarked(h.Lease, true)
	})
}

func TestLastInstancesOfAnAgentAreKept(t *testing.T) {
	ref := registry.Ref{NS: "default", Svc: "web", ID: "h1"}
	drain := registry.Override{Admin: registry.AdminDrain}
	for name, end := range map[string]func(f *fixture){
		"until the suspect time ends": func(f *fixture) { f.run(testSuspectTime) },
		"until the host returns":      func(f *fixture) { f.startAgent("h1", "web", f.keptLease()) },
		"until it returns without it": func(f *fixture) { f.record("h1", hostrecord.Host{Lease: f.keptLease()}) },
		"until it is forgotten":       func(f *fixture) { f.done(forget.Host(f.Context(), f.client, "h1")) },
		"until a deregistration": func(f *fixture) {
			f.done(registry.Remove(f.Context(), f.client, ref, "", ""))
		},
		"until its port is taken": func(f *fixture) { f.register("other", "h9", f.keptLease()) },
		"until a standby takes over": func(f *fixture) {
			standby := func(in *registry.Instance) { in.Priority = 20 }
			f.register("web", "h9", f.keptLease(), at("10.0.0.9", 80), standby)
			f.run(takeoverTime)
		},
		"until it fails over": func(f *fixture) { f.offerFailover("web", "eu") },
		"until its drain": func(f *fixture) {
			f.done(registry.SetOverride(f.Context(), f.client, ref, drain, time.Hour))
		},
		"until its host's drain": func(f *fixture) {
			f.done(f.client.Put(f.Context(), registry.NodeOverrideKey("h1"), drain.Encode()))
		},
	} {
		testSilence(t, name, func(f *fixture) {
			f.startAgent("h1", "web", f.lease())
			f.register("without-agent", "h2", f.lease(), at("10.0.0.2", 80))
			f.run(testTTL - time.Second)
			f.wantKeys(keyspace.Kept, "web/h1")
			f.expire()
			f.newLeader()
			f.wantIdle()
			f.wantKeys(keyspace.Instances, "")
			f.wantKeys(keyspace.Kept, "web/h1")

			end(f)
			f.run(returnTime + time.Second)
			f.wantKeys(keyspace.Kept, "")
		})
	}
}

func TestInstancesThatEndOnPurposeAreNotKept(t *testing.T) {
	for name, end := range map[string]func(*fixture, hostrecord.Host){
		"revoked":      func(f *fixture, h hostrecord.Host) { f.ok(f.client.Revoke(f.Context(), h.Lease)) },
		"deregistered": func(f *fixture, _ hostrecord.Host) { f.remove(keyspace.Instances + "default/web/h1") },
		"left": func(f *fixture, h hostrecord.Host) {
			h.Left = time.Now()
			f.record("h1", h)
		},
	} {
		testSilence(t, name, func(f *fixture) {
			h := f.startAgent("h1", "web", f.lease())
			f.run(testTTL - time.Second)
			end(f, h)
			f.expire()
			f.wantKeys(keyspace.Kept, "")
		})
	}
}

// loseThree lets three hosts of web enter their suspect time, after calling meanwhile.
func (f *fixture) loseThree(meanwhile func()) {
	for _, node := range []string{"h1", "h2", "h3"} {
		f.startAgent(node, "web", f.lease())
	}
	f.run(2 * time.Second)
	meanwhile()
	f.expire()
}

func TestSuspectTimeBlocksNothing(t *testing.T) {
	testSilence(t, "addresses", func(f *fixture) {
		f.register("neighbour", "h7", f.keptLease(), at("10.0.0.1", 80))
		f.run(time.Second)
		f.loseThree(func() {
			f.register("other", "h8", f.keptLease(), at("10.0.0.2", 80))
			f.register("other", "h9", f.keptLease(), at("10.0.0.3", 81))
			f.run(6 * time.Second)
			f.wantKeys(keyspace.Instances+"default/web/", "h1 h2 h3")
		})
		f.wantKeys(keyspace.Instances+"default/web/", "h1 h3")
		f.wantKeys(keyspace.Kept, "")
	})

	testSilence(t, "a standby", func(f *fixture) {
		f.register("web", "h9", f.keptLease(), at("10.0.0.9", 80), func(in *registry.Instance) { in.Priority = 20 })
		f.loseThree(func() {})
		f.run(takeoverTime + time.Second)
		f.wantKeys(keyspace.Instances+"default/web/", "h9")
	})

	testSilence(t, "a standby that returns from the same outage", func(f *fixture) {
		h := f.startAgent("h9", "web", f.lease())
		f.register("web", "h9", h.Lease, at("10.0.0.9", 80), func(in *registry.Instance) { in.Priority = 20 })
		f.loseThree(func() {})
		f.kept = []int64{h.Lease}
		f.run(takeoverTime - time.Second)
		f.wantKeys(keyspace.Instances+"default/web/", "h1 h2 h3 h9")
		f.run(3 * time.Second)
		f.wantKeys(keyspace.Instances+"default/web/", "h9")
	})

	testSilence(t, "forgetting", func(f *fixture) {
		f.loseThree(func() {
			f.run(6 * time.Second)
			if _, err := forget.Host(f.Context(), f.client, "h1"); !errors.Is(err, forget.ErrUp) {
				f.Errorf("before the TTL has passed: got %v", err)
			}
		})
		f.done(forget.Host(f.Context(), f.client, "h1"))
		f.run(time.Second)
		f.wantKeys(keyspace.Instances, "web/h2 web/h3")
		f.wantKeys(hostrecord.HostPrefix, "h2 h3")
	})

	testSilence(t, "a restore after one host has left", func(f *fixture) {
		f.startAgent("h1", "web", f.lease())
		f.member.Replace(f.T, f.member.View(), restore.Options{})
		f.client = f.member.Client(f.T)
		f.newLeader()
		f.run(2 * testTTL)
		f.wantKeys(keyspace.Kept, "")
	})

	testSilence(t, "a restore", func(f *fixture) {
		f.loseThree(func() {
			f.member.Replace(f.T, f.member.View(), restore.Options{})
			f.client = f.member.Client(f.T)
			f.newLeader()
			f.run(2 * time.Second)
		})
		f.wantKeys(keyspace.Instances, "")
		f.wantKeys(keyspace.Kept, "web/h1 web/h2 web/h3")
		f.startAgent("h1", "web", f.keptLease())
		f.run(time.Second)
		f.wantKeys(keyspace.Kept, "")
	})
}

func TestInstancesOfARevokedHostAreNotKept(t *testing.T) {
	for name, delay := range map[string]time.Duration{"before the expiry": time.Second, "after it": 2 * testTTL} {
		testSilence(t, name, func(f *fixture) {
			for _, node := range []string{"h1", "h2"} {
				f.enroll(node, node)
				f.startAgent(node, "web", f.lease())
			}
			f.run(delay)
			f.change(auth.Change{Revoke: "agent:h1"})
			f.expire()
			f.wantKeys(keyspace.Kept, "web/h2")
		})
	}
}

// A nodeWithPeer lists a second member, whose answers come from a function.
type nodeWithPeer struct {
	Node
	answer func(context.Context) string
}

func (n nodeWithPeer) View() *machine.View {
	v := *n.Node.View()
	v.Members = append(slices.Clone(v.Members), membership.Member{ID: 7})
	return &v
}

func (n nodeWithPeer) Query(ctx context.Context, _ uint64, _ []byte) ([]byte, error) {
	return []byte(n.answer(ctx)), ctx.Err()
}

func TestHostsAreNotOverdueWhileAMemberIsSlow(t *testing.T) {
	for name, answer := range map[string]func(context.Context) string{
		"prompt":  func(context.Context) string { return PresenceQuery },
		"crowded": func(context.Context) string { return AskLater },
		"slow":    func(ctx context.Context) string { <-ctx.Done(); return "" },
	} {
		testSilence(t, name, func(f *fixture) {
			f.sweeper.node = nodeWithPeer{f.member.Node, answer}
			h := f.startAgent("h1", "web", f.lease())
			f.run(testTTL - time.Second)
			f.wantMarked(h.Lease, name == "prompt")
		})
	}
}

func TestExternalNameEndsNoOutage(t *testing.T) {
	testSilence(t, "web", func(f *fixture) {
		f.startAgent("h1", "web", f.lease())
		f.expire()
		policy := registry.Service{NS: "default", Name: "web", ExternalName: "web.example.org"}
		f.done(f.client.Put(f.Context(), registry.ServiceKey("default", "web"), policy.Encode()))
		f.run(time.Second)
		f.wantKeys(keyspace.Kept, "web/h1")
		f.wantPage(true)

		f.run(testSuspectTime)
		f.wantKeys(keyspace.Kept, "")
		f.wantPage(true)
	})
}
