package sweep

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

func TestSweepLeavesAnUnusedStoreAlone(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.lease()
		f.expire()
		if f.rev() != 1 || f.sweeper.state != nil {
			f.Errorf("revision %d, state %v", f.rev(), f.sweeper.state)
		}
	})
}

func TestSweepMarksALostHostOnce(t *testing.T) {
	testSweep(t, func(f *fixture) {
		began, stopped := time.Now(), hostrecord.Time(time.Now().Add(-time.Second))
		f.record("crashed", hostrecord.Host{Lease: f.lease()})
		f.record("stopped", hostrecord.Host{Lease: f.lease(), Stopped: stopped})
		f.record("left", hostrecord.Host{Lease: f.lease(), Left: stopped})
		f.record("up", hostrecord.Host{Lease: f.keptLease()})
		for _, value := range []string{"{", `{"v":2}`} {
			f.done(f.client.Put(f.Context(), hostrecord.HostKey(fmt.Sprint("unreadable", len(value))), []byte(value)))
		}
		f.expire()
		if h := f.host("crashed"); h.Lost.Sub(began.Add(testTTL)).Abs() > time.Second ||
			h.LastContact.Sub(began).Abs() > time.Second {
			f.Errorf("a host that was last heard at %v: %+v", began, h)
		}
		if h := f.host("stopped"); h.Lost.IsZero() || !h.LastContact.Equal(stopped) {
			f.Errorf("a stopped host: %+v", h)
		}
		for node, want := range map[string]bool{"crashed": true, "left": false, "up": false} {
			if a := readRecord[hostrecord.Address](f, hostrecord.AddressKey(node)); a.Lost != want || a.Addr != "10.0.0.1" {
				f.Errorf("the address of %s: %+v", node, a)
			}
		}
		if !f.host("left").Lost.IsZero() || !f.host("up").Lost.IsZero() {
			f.Error("a host that has left or is up was marked as lost")
		}
		f.wantIdle()
		f.newLeader()
		f.wantIdle()
	})
}

func TestSweepMarksADrainingHostAsLeftWhenItsLeaseEnds(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.record("gone", hostrecord.Host{Lease: f.lease(), Addr: "10.0.0.1", Draining: true})
		f.record("running", hostrecord.Host{Lease: f.keptLease(), Addr: "10.0.0.1", Draining: true})
		f.expire()
		if gone, running := f.host("gone"), f.host("running"); gone.Left.IsZero() || !gone.Lost.IsZero() || !running.Left.IsZero() {
			f.Errorf("got %+v and %+v", gone, running)
		}
		f.wantKeys(hostrecord.AddressPrefix, "running")
		f.skew = hostrecord.Retention - time.Hour
		f.newLeader()
		f.wantIdle()
		f.skew += 2 * time.Hour
		f.run(time.Second)
		f.wantKeys(hostrecord.HostPrefix, "running")
	})
}

func TestSweepDoesNotTakeAnElectionForAContact(t *testing.T) {
	testSweep(t, func(f *fixture) {
		joined := time.Now().Add(-time.Hour)
		f.record("silent", hostrecord.Host{Lease: f.lease(), Joined: joined})
		f.record("heard", hostrecord.Host{Lease: f.keptLease(), Joined: joined})
		f.run(2 * electionSlack)
		f.kept = nil
		f.expire()
		if silent, heard := f.host("silent"), f.host("heard"); silent.Lost.IsZero() || !silent.LastContact.IsZero() || heard.LastContact.IsZero() {
			f.Errorf("got %+v and %+v", silent, heard)
		}
	})
}

func TestSweepDoesNotOverwriteANewerRecord(t *testing.T) {
	testSweep(t, func(f *fixture) {
		lease := f.lease()
		f.record("h1", hostrecord.Host{Lease: lease})
		f.register("web", "h1", lease)
		f.run(time.Second)
		f.wait(testTTL)
		v, state := f.member.View(), f.sweeper.state
		state.follow(v, f.member.Journal.Lookup, time.Now())
		registry, err := f.sweeper.registry(f.Context(), v.KV.Rev())
		f.ok(err)
		plan := state.plan(v, registry, time.Now())
		if len(plan[hostPuts]) != 1 || len(plan[vanishedPuts]) != 1 {
			f.Fatalf("plan: %+v", plan)
		}
		lease = f.keptLease()
		f.record("h1", hostrecord.Host{Lease: lease})
		f.register("web", "h1", lease)
		before := f.rev()
		f.sweeper.write(f.Context(), v, plan, time.Now())
		if f.rev() != before {
			f.Error("an outdated plan changed the store")
		}
	})
}

func TestSweepRecordsOnlyServicesThatWentUnannounced(t *testing.T) {
	testSweep(t, func(f *fixture) {
		owner := func(name string) func(*registry.Instance) {
			return func(in *registry.Instance) { in.Owner, in.Node = name, "" }
		}
		f.register("expired", "h1", f.lease())
		f.register("worker", "h2", f.lease(), func(in *registry.Instance) { in.Worker, in.Endpoints = true, nil })
		f.register("expired-http", "h3", f.lease(), owner("http"))
		f.register("survives", "h4", f.lease())
		f.register("survives", "h5", f.keptLease())
		f.register("draining", "h6", f.lease(), func(in *registry.Instance) { in.State = registry.StateDraining })
		f.remove(f.register("deregistered", "h7", f.lease()))
		pod, revoked := f.lease(), f.lease()
		f.register("pod", "h8", pod)
		f.record("h8", hostrecord.Host{Lease: pod, Left: time.Now()})
		f.register("revoked", "h9", revoked)
		f.register("closed-http", "h10", revoked, owner("http"))
		f.register("closed-sdk", "h11", revoked, owner("sdk"))
		f.ok(f.client.Revoke(f.Context(), revoked))
		f.expire()
		f.wantKeys(hostrecord.VanishedPrefix, "expired expired-http revoked worker")
		f.wantKeys(hostrecord.HostPrefix, "h1 h2 h4 h8")
		got := readRecord[hostrecord.Vanished](f, hostrecord.VanishedKey("default", "revoked"))
		if !got.Revoked || got.Instance != "h9" || got.Node != "h9" {
			f.Errorf("got %+v", got)
		}
		f.newLeader()
		f.wantIdle()

		f.register("expired", "h1", f.keptLease())
		f.remove(f.register("revoked", "h9", f.lease())) // comes and goes between two rounds
		f.run(roundEvery)
		f.wantKeys(hostrecord.VanishedPrefix, "expired-http worker")
		f.wantKeys(hostrecord.HostPrefix, "h2 h4 h8")
	})
}

func TestSweepRecordsHowToFindAVanishedService(t *testing.T) {
	testSweep(t, func(f *fixture) {
		read := func(svc string) hostrecord.Vanished {
			return readRecord[hostrecord.Vanished](f, hostrecord.VanishedKey("default", svc))
		}
		long := strings.Repeat("<", registry.MaxText) // JSON takes six bytes for each
		f.register(registry.Label("库存"), "h1", f.lease(), func(in *registry.Instance) {
			in.OriginalName, in.Tags = "库存", []string{"a", "b"}
		})
		f.register("forged", "h2", f.lease(), func(in *registry.Instance) { in.OriginalName = "库存" })
		f.register(registry.Label(long), "h3", f.lease(), func(in *registry.Instance) {
			in.OriginalName = long
			for i := range registry.MaxTags {
				in.Tags = append(in.Tags, fmt.Sprint(i, long[:60]))
			}
		})
		f.expire()
		if got := read(registry.Label("库存")); got.OriginalName != "库存" ||
			got.Addr != "10.0.0.1" || fmt.Sprint(got.Tags) != "[a b]" {
			f.Errorf("got %+v", got)
		}
		if got := read("forged"); got.OriginalName != "" {
			f.Errorf("the record has the original name of another service: %+v", got)
		}
		key := hostrecord.VanishedKey("default", registry.Label(long))
		if got := read(registry.Label(long)); len(got.Tags) == 0 ||
			!keyspace.IsRecord([]byte(key), hostrecord.Encode(got)) {
			f.Errorf("the record has no tags, or is too large for a full store: %+v", got)
		}
	})
}

func TestSweepDoesNotTakeAV2DirectoryForAnInstance(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.done(f.client.Put(f.Context(), instancePrefix+"default/web/", nil))
		f.register("web", "h1", f.lease())
		f.expire()
		f.wantKeys(hostrecord.VanishedPrefix, "web")
	})
}

func TestSweepKeepsAVanishedServiceUntilAnInstanceHasStarted(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.register("web", "h1", f.lease())
		f.expire()
		lease := f.keptLease()
		f.register("web", "h1", lease, func(in *registry.Instance) { in.State = registry.StateStarting })
		f.run(time.Second)
		f.newLeader()
		f.run(time.Second)
		f.wantKeys(hostrecord.VanishedPrefix, "web")
		f.register("web", "h1", lease)
		f.run(roundEvery)
		f.wantKeys(hostrecord.VanishedPrefix, "")
	})
}

func TestSweepInfersAHostOnlyWhenAllItsInstancesHaveExpired(t *testing.T) {
	testSweep(t, func(f *fixture) {
		lease := f.lease()
		f.register("web", "old", lease)
		f.register("db", "old", lease, func(in *registry.Instance) { in.NS = "shop" })
		f.register("web", "busy", f.lease())
		other := f.register("db", "busy", f.keptLease())
		f.expire()
		if h := f.host("old"); !h.Inferred || !slices.Equal(h.Services, []string{"db.shop", "web"}) ||
			h.Lost.Sub(h.LastContact) != testTTL {
			f.Errorf("got %+v", h)
		}
		f.remove(other)
		f.newLeader()
		f.run(time.Second)
		f.wantKeys(hostrecord.HostPrefix, "old")
	})
}

func TestSweepInfersNoHostFromAnAssumedNode(t *testing.T) {
	testSweep(t, func(f *fixture) {
		assumed := func(in *registry.Instance) { in.Owner, in.NodeAssumed = "sdk", true }
		f.register("web", "pod", f.lease(), assumed)
		f.register("db", "shared", f.lease())
		f.register("web", "shared", f.keptLease(), assumed)
		f.expire()
		f.wantKeys(hostrecord.HostPrefix, "")
		f.kept = nil
		f.expire()
		f.wantKeys(hostrecord.HostPrefix, "shared")
	})
}

func TestSweepOfANewLeaderFinishesTheWorkButRevivesNothing(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.register("forgotten", "h1", f.lease())
		f.expire()
		f.remove(hostrecord.VanishedKey("default", "forgotten"))
		f.remove(hostrecord.HostKey("h1"))
		f.register("missed", "h2", f.lease())
		f.record("h3", hostrecord.Host{Lease: f.lease()})
		f.wait(2 * testTTL)
		f.newLeader()
		f.run(roundEvery)
		f.wantKeys(hostrecord.VanishedPrefix, "missed")
		f.wantKeys(hostrecord.HostPrefix, "h2 h3")
		if h := f.host("h3"); h.Lost.IsZero() || !h.LastContact.IsZero() {
			f.Errorf("a host whose lease this leader never saw: %+v", h)
		}
	})
}

func TestSweepContinuesAfterACompaction(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.register("web", "h1", f.lease())
		f.expire()
		f.register("web", "h1", f.keptLease())
		f.record("h2", hostrecord.Host{Lease: 1})
		f.record("h3", hostrecord.Host{Lease: 1})
		f.ok(f.client.Compact(f.Context(), f.rev()))
		f.run(roundEvery)
		f.wantKeys(hostrecord.VanishedPrefix, "")
		f.wantKeys(hostrecord.HostPrefix, "h2 h3")
		if f.host("h2").Lost.IsZero() {
			f.Error("h2 is not marked as lost")
		}
	})
}

func TestSweepDeletesARecordThatARunningAgentNoLongerWrites(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.record("downgraded", hostrecord.Host{Lease: 1})
		f.record("dead", hostrecord.Host{Lease: 1})
		f.record("reused", hostrecord.Host{Lease: 1, Left: time.Now()})
		f.register("web", "downgraded", f.keptLease())
		f.register("web", "reused", f.keptLease())
		f.register("web", "dead", f.keptLease(), func(in *registry.Instance) { in.Owner = "sdk" })
		f.run(outdatedGrace / 2)
		f.wantKeys(hostrecord.HostPrefix, "dead downgraded reused")
		f.run(outdatedGrace)
		f.wantKeys(hostrecord.HostPrefix, "dead")
		f.wantKeys(hostrecord.AddressPrefix, "dead")
	})
}

func TestSweepDeletesARecordWhoseLeaseALaterProcessHasAdopted(t *testing.T) {
	testSweep(t, func(f *fixture) {
		now := time.Now()
		start := func(node string, h hostrecord.Host, epoch uint64, owner string) int64 {
			h.Lease, h.Epoch = f.keptLease(), 5
			f.record(node, h)
			f.register("web", node, h.Lease, func(in *registry.Instance) { in.Epoch, in.Owner = epoch, owner })
			return h.Lease
		}
		start("killed", hostrecord.Host{}, 6, "killed")
		start("stopped", hostrecord.Host{Stopped: now}, 6, "stopped")
		start("left", hostrecord.Host{Left: now}, 6, "left")
		start("running", hostrecord.Host{}, 5, "running")
		start("shared", hostrecord.Host{}, 6, "sdk")
		slow := start("slow", hostrecord.Host{Stopped: now}, 6, "slow")
		f.run(outdatedGrace / 2)
		f.wantKeys(hostrecord.HostPrefix, "killed left running shared slow stopped")
		f.record("slow", hostrecord.Host{Lease: slow, Epoch: 6})
		f.run(outdatedGrace)
		f.wantKeys(hostrecord.HostPrefix, "running shared slow")
		f.wantKeys(hostrecord.AddressPrefix, "running shared slow")
		f.kept = nil
		f.expire()
		if !f.host("stopped").Inferred {
			f.Errorf("a later loss: %+v", f.host("stopped"))
		}
	})
}

func TestSweepDeletesTheRecordOfAStoppedAgentWhoseLeaseIsRenewed(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.record("adopted", hostrecord.Host{Lease: f.keptLease(), Stopped: time.Now().Add(-time.Hour)})
		f.record("running", hostrecord.Host{Lease: f.keptLease()})
		f.run(testTTL + expirySlack)
		f.wantKeys(hostrecord.HostPrefix, "adopted running")
		f.run(time.Minute + 2*outdatedGrace)
		f.wantKeys(hostrecord.HostPrefix, "running")
		f.wantKeys(hostrecord.AddressPrefix, "running")
	})
}

func TestSweepDeletesOldRecords(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.record("up", hostrecord.Host{Lease: f.keptLease()})
		f.record("lost", hostrecord.Host{Lease: f.lease()})
		// a wrong clock
		f.record("left", hostrecord.Host{Lease: f.lease(), Left: time.Now().AddDate(1, 0, 0)})
		for _, node := range []string{"orphan", "restricted"} {
			f.record(node, hostrecord.Host{})
			f.remove(hostrecord.HostKey(node))
		}
		f.register("db", "restricted", f.keptLease())
		f.register("web", "inferred", f.lease())
		f.expire()
		f.run(outageAfter)
		f.skew = hostrecord.Retention - time.Hour
		f.wantIdle()
		f.skew += 2 * time.Hour
		f.run(time.Second)
		f.wantKeys(hostrecord.HostPrefix, "up")
		f.wantKeys(hostrecord.AddressPrefix, "restricted up")
		f.wantKeys(hostrecord.VanishedPrefix, "")
	})
}

func TestSweepBoundsTheNumberOfRecords(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.limits = limits{lost: 2, left: 1, vanished: 2}
		f.newLeader()
		for i := range 4 {
			f.record(fmt.Sprint("pod", i), hostrecord.Host{Lease: 1, Left: time.Now()})
			f.register(fmt.Sprint("job", i), fmt.Sprint("crashed", i), f.lease())
			f.run(time.Second)
		}
		f.expire()
		f.wantKeys(hostrecord.HostPrefix, "crashed2 crashed3 pod3")
		f.wantKeys(hostrecord.AddressPrefix, "pod3")
		f.wantKeys(hostrecord.VanishedPrefix, "job2 job3")
	})
}

func TestSweepBatchesAMassLoss(t *testing.T) {
	testSweep(t, func(f *fixture) {
		const hosts = maxChanges + 300
		for first := 0; first < hosts; first += 100 {
			var txn sdk.Txn
			for i := range 100 {
				txn.Then = append(txn.Then, sdk.OpPut(hostrecord.HostKey(fmt.Sprint("h", first+i)), hostrecord.Encode(hostrecord.Host{Lease: 1})))
			}
			f.done(f.client.Txn(f.Context(), txn))
		}
		before := f.rev()
		for _, want := range []int64{maxChanges / maxBatch, hosts / maxBatch, hosts / maxBatch} {
			f.run(roundEvery)
			if f.rev()-before != want {
				f.Fatalf("%d transactions, want %d", f.rev()-before, want)
			}
		}
	})
}

func TestSweepWorksWithAuthenticationAndOnlyUnderItsPrefixes(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.client = f.member.EnableAuth(f.T)
		f.newLeader()
		f.register("web", "h1", f.lease())
		f.expire()
		f.wantKeys(hostrecord.VanishedPrefix, "web")
		if write, _ := f.member.Journal.Lookup(f.rev()); write.Address != "in-process:sweep" {
			f.Errorf("the journal has %+v", write)
		}
		outside := keyChange{key: "/app/k", value: []byte("v")}
		for _, c := range []keyChange{outside, {key: hostrecord.HostKey("h2"), with: &outside}} {
			if err := f.sweeper.commit(f.Context(), []keyChange{c}); err == nil {
				f.Errorf("%+v was committed", c)
			}
		}
	})
}

func TestSweepClearsALossWhenTheHostReturnsAfterARestore(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.register("web", "h1", f.lease())
		f.member.Replace(f.T, f.member.View(), restore.Options{})
		f.client = f.member.Client(f.T)
		f.newLeader()
		f.run(2 * testTTL)
		f.wantKeys(hostrecord.HostPrefix, "h1")
		f.register("web", "h1", f.keptLease())
		f.run(roundEvery)
		f.wantKeys(hostrecord.HostPrefix, "")
		f.wantKeys(hostrecord.VanishedPrefix, "")
	})
}
