package sweep

import (
	"testing"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/sdk"
)

func (f *fixture) change(c auth.Change) {
	f.Helper()
	f.done(f.member.Node.Propose(f.Context(), machine.Enrollment, c.Encode(), "", 0))
}

func (f *fixture) enroll(node, key string) {
	f.Helper()
	f.change(auth.Change{Add: &enroll.Identity{Kind: enroll.Agent, Name: node, Key: enroll.Sum([]byte(key))}})
}

// endlessLease grants a lease with the given ID that outlasts any test.
func (f *fixture) endlessLease(id int64) int64 {
	f.Helper()
	f.done(f.client.Grant(f.Context(), 9_000_000_000*time.Second, sdk.WithLeaseID(id)))
	return id
}

func TestSweepRemovesTheInstancesOfRevokedAndReplacedHosts(t *testing.T) {
	testSweep(t, func(f *fixture) {
		// A fresh cluster numbers its identities from 1.
		own1, own2 := f.endlessLease((&keyspace.Host{Number: 1}).LeaseID(0, false)), f.endlessLease((&keyspace.Host{Number: 2}).LeaseID(0, false))
		shared := f.endlessLease(7)
		f.record("h1", hostrecord.Host{Lease: own1})
		f.register("older", "h1", shared)
		f.register("other", "h3", shared)
		for _, node := range []string{"h1", "h2", "h3"} {
			f.enroll(node, node)
		}
		f.register("own", "h1", own1)
		f.register("static", "h1", 0)
		f.register("sidecar", "h1", f.keptLease())
		f.register("dropped", "h2", own2)
		f.register("resumed", "h2", own2)
		f.run(time.Second)

		f.change(auth.Change{Revoke: "agent:h1"})
		f.enroll("h2", "a new key")
		f.register("resumed", "h2", own2)
		f.register("later", "h1", f.endlessLease(8))
		f.run(time.Second)
		f.newLeader()
		f.run(evictAfter - time.Second)
		f.wantKeys(instancePrefix, "dropped/h2 later/h1 older/h1 other/h3 own/h1 resumed/h2 sidecar/h1 static/h1")
		f.run(3 * time.Second)
		const rest = "later/h1 other/h3 resumed/h2 sidecar/h1 static/h1"
		f.wantKeys(instancePrefix, rest)
		if _, ok := f.member.View().Leases.Lookup(own1); ok {
			f.Error("the revoked host's lease remains")
		}

		f.enroll("h1", "a new key") // must not move the cutoff
		f.newLeader()
		f.run(evictAfter + 2*time.Second)
		f.wantKeys(instancePrefix, rest)
	})
}

func TestSweepSparesAForeignLeaseThatIsStillRenewed(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.done(f.client.Grant(f.Context(), time.Minute, sdk.WithLeaseID(7)))
		f.kept = append(f.kept, 7)
		f.register("live", "h1", 7)
		f.register("stale", "h1", f.endlessLease(8))
		f.enroll("h1", "h1")
		f.change(auth.Change{Revoke: "agent:h1"})
		f.run(evictAfter + 2*time.Second)
		f.wantKeys(instancePrefix, "live/h1")
	})
}

func TestSweepMarksARevokedHostAsLostWithoutEndingALeaseThatItOnlyNames(t *testing.T) {
	testSweep(t, func(f *fixture) {
		shared := f.endlessLease(7)
		for _, node := range []string{"h1", "h2"} {
			f.record(node, hostrecord.Host{Lease: shared})
			f.register("web", node, shared)
			f.enroll(node, node)
		}
		f.change(auth.Change{Revoke: "agent:h1"})
		f.run(evictAfter + outdatedGrace + 5*time.Second)
		f.wantKeys(instancePrefix, "web/h2")
		if h1, h2 := f.host("h1"), f.host("h2"); h1.Lost.IsZero() || !h2.Lost.IsZero() {
			f.Errorf("got the losses %v and %v, want only the first", h1.Lost, h2.Lost)
		}
	})
}
