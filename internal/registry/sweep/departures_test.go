package sweep

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/forget"
)

func (f *fixture) forget(node string) {
	f.Helper()
	f.done(forget.Host(f.Context(), f.client, node))
}

func draining(in *registry.Instance) { in.State = registry.StateDraining }

// Each case begins with the host h1, which runs the only instance of web. The leader that saw the
// events, its successor, and a leader that finds them unread must all write the same records.
func TestSweepJudgesALossByTheRecordsOfItsTime(t *testing.T) {
	type step func(f *fixture, lease int64)
	var (
		leave    step = func(f *fixture, l int64) { f.record("h1", hostrecord.Host{Lease: l, Left: time.Now()}) }
		adopt    step = func(f *fixture, l int64) { f.record("h1", hostrecord.Host{Lease: l}) }
		rejoin   step = func(f *fixture, _ int64) { f.record("h1", hostrecord.Host{Lease: f.keptLease()}) }
		drop     step = func(f *fixture, _ int64) { f.forget("h1") }
		remove   step = func(f *fixture, _ int64) { f.remove(hostrecord.HostKey("h1")) }
		expire   step = func(f *fixture, _ int64) { f.expire() }
		compact  step = func(f *fixture, _ int64) { f.ok(f.client.Compact(f.Context(), f.rev())) }
		resume   step = func(f *fixture, _ int64) { f.remove(registry.NodeOverrideKey("h1")) }
		maintain step = func(f *fixture, _ int64) {
			o := registry.Override{Admin: registry.AdminMaintenance}
			f.done(f.client.Put(f.Context(), registry.NodeOverrideKey("h1"), o.Encode()))
		}
		drain step = func(f *fixture, l int64) { f.register("web", "h1", l, draining) }
		// The host h0 runs another instance of web.
		oldServes step = func(f *fixture, _ int64) { f.register("web", "h0", f.keptLease()) }
		oldDrains step = func(f *fixture, _ int64) { f.register("web", "h0", f.keptLease(), draining) }
		oldGoes   step = func(f *fixture, _ int64) {
			f.remove(registry.Ref{NS: "default", Svc: "web", ID: "h0"}.InstanceKey())
		}
		oldExpires step = func(f *fixture, _ int64) { f.kept = nil; f.expire() }
		// A later process that writes no record adopts the lease.
		downgrade step = func(f *fixture, l int64) {
			f.register("web", "h1", l, func(in *registry.Instance) { in.Epoch = 9 })
		}
		// Another program registers an instance on the host, and its lease is revoked later.
		outlive step = func(f *fixture, _ int64) {
			f.register("web", "h1", f.keptLease(), func(in *registry.Instance) { in.ID = "other" })
			f.expire()
			f.ok(f.client.Revoke(f.Context(), f.kept[0]))
			f.kept = nil
		}
	)
	for name, c := range map[string]struct {
		steps           []step
		vanished, hosts string
	}{
		"left and forgotten":             {[]step{leave, expire, drop}, "", ""},
		"left and returned":              {[]step{leave, expire, rejoin}, "", "h1"},
		"left before a compaction":       {[]step{leave, compact, expire, rejoin}, "", "h1"},
		"forgotten before the expiry":    {[]step{leave, drop, expire}, "", ""},
		"returned before the expiry":     {[]step{leave, rejoin, expire}, "", "h1"},
		"left by deleting its record":    {[]step{remove, expire}, "", ""},
		"crashed and forgotten":          {[]step{expire, drop}, "", ""},
		"crashed and returned":           {[]step{expire, rejoin}, "web", "h1"},
		"crashed after a return":         {[]step{leave, adopt, expire}, "web", "h1"},
		"crashed after a rewrite":        {[]step{remove, adopt, expire}, "web", "h1"},
		"crashed after a downgrade":      {[]step{leave, drop, downgrade, expire}, "web", "h1"},
		"outlived by a revoked instance": {[]step{remove, downgrade, outlive}, "web", ""},

		"left in maintenance":                 {[]step{maintain, leave, expire}, "web", "h1"},
		"left in maintenance, then resumed":   {[]step{maintain, leave, resume, expire}, "web", "h1"},
		"left in maintenance, compacted":      {[]step{maintain, leave, resume, maintain, compact, expire}, "web", "h1"},
		"left in maintenance, record deleted": {[]step{maintain, remove, expire}, "web", ""},
		"left in maintenance, drained":        {[]step{maintain, drain, leave, expire}, "", "h1"},
		"left in maintenance, not the last":   {[]step{oldServes, maintain, leave, expire}, "", "h1"},
		"left after maintenance":              {[]step{maintain, resume, leave, expire}, "", "h1"},

		"crashed while another drains":      {[]step{oldDrains, expire}, "", "h1"},
		"crashed, the draining one went":    {[]step{oldDrains, expire, oldDrains, oldGoes}, "web", "h1"},
		"crashed, the draining one expired": {[]step{oldDrains, expire, oldExpires}, "web", "h1"},
		"crashed, the draining one resumed": {[]step{oldDrains, expire, oldServes, oldGoes}, "", "h1"},
		"crashed before another drained":    {[]step{oldServes, expire, oldDrains, oldGoes}, "", "h1"},
	} {
		for mode, swept := range map[string]bool{"swept": true, "unswept": false} {
			t.Run(name+"/"+mode, func(t *testing.T) {
				testSweep(t, func(f *fixture) {
					if !swept {
						f.sweeper.node = follower{f.sweeper.node}
					}
					lease := f.lease()
					adopt(f, lease)
					f.register("web", "h1", lease)
					for _, step := range c.steps {
						f.run(roundEvery)
						step(f, lease)
					}
					f.run(time.Second)
					f.newLeader()
					f.run(time.Second)
					f.wantKeys(hostrecord.VanishedPrefix, c.vanished)
					f.wantKeys(hostrecord.HostPrefix, c.hosts)
				})
			})
		}
	}
}

// A follower is a member that knows no leader, and therefore does not sweep.
type follower struct{ Node }

func (follower) Leader() uint64 { return 0 }

func TestSweepReportsAHostThatRanOnAfterItsRecordWasDeleted(t *testing.T) {
	testSweep(t, func(f *fixture) {
		lease := f.keptLease()
		f.record("h1", hostrecord.Host{Lease: lease})
		f.register("web", "h1", lease)
		f.remove(hostrecord.HostKey("h1"))
		f.run(2*testTTL + expirySlack)
		f.kept = nil
		f.expire()
		f.wantKeys(hostrecord.VanishedPrefix, "web")
		f.wantKeys(hostrecord.HostPrefix, "h1")
	})
}

func TestSweepDropsThePendingLossesThatAreForgotten(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.register("again", "h0", f.lease())
		f.expire()
		f.register("again", "h0", f.lease(), func(in *registry.Instance) { in.State = registry.StateStarting })
		for _, node := range []string{"forgotten", "kept", "outdated"} {
			lease := f.lease()
			f.record(node, hostrecord.Host{Lease: lease})
			f.register(node, node, lease)
		}
		f.register("other", "outdated", f.keptLease()) // the sweep deletes this host's record itself
		f.record("restricted", hostrecord.Host{})
		f.remove(hostrecord.HostKey("restricted"))
		f.register("restricted", "restricted", f.lease())
		f.run(roundEvery)
		f.fillReserve()
		f.run(testTTL + 2*outdatedGrace)
		f.forget("forgotten")
		f.forget("restricted")
		f.done(forget.Service(f.Context(), f.client, "default", "again"))
		f.setQuota(1 << 30)
		f.wait(retryAfter)
		f.run(time.Second)
		f.wantKeys(hostrecord.VanishedPrefix, "kept outdated")
		f.wantKeys(hostrecord.HostPrefix, "h0 kept")
		f.newLeader()
		f.wantIdle()
	})
}
