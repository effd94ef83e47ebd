package sweep

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// startWeb registers an instance of web on a host, under a lease of its own.
func (f *fixture) startWeb(node string, state registry.State, status registry.Status) {
	lease := f.keptLease()
	f.setHealth(node, lease, status)
	f.register("web", node, lease, func(in *registry.Instance) { in.State = state })
}

func (f *fixture) forgetHistory() {
	f.done(f.client.Put(f.Context(), "tick", nil))
	f.ok(f.client.Compact(f.Context(), f.rev()))
}

// forgetPast compacts the history and elects a leader, so that only the records remain.
func (f *fixture) forgetPast() {
	f.forgetHistory()
	f.elect()
}

func TestDrainExcusesOnlyStoppingWhatItCovers(t *testing.T) {
	type step = func(*fixture)
	const up, passing, critical = registry.StateUp, registry.StatusPassing, registry.StatusCritical
	start := func(node string) step { return func(f *fixture) { f.startWeb(node, up, passing) } }
	boot := func(node string) step {
		return func(f *fixture) { f.startWeb(node, registry.StateStarting, critical) }
	}
	fail := func(node string) step { return func(f *fixture) { f.setHealth(node, f.kept[0], critical) } }
	stop := func(node string) step { return func(f *fixture) { f.remove(webOn(node).InstanceKey()) } }
	drain := func(node string) step {
		return func(f *fixture) { f.override(registry.NodeOverrideKey(node), registry.AdminDrain) }
	}
	resume := func(f *fixture) { f.remove(registry.NodeOverrideKey("a")) }
	overdue := func(f *fixture) { f.skew += 3 * time.Minute }

	// At first, web is healthy on the hosts a and b.
	for name, c := range map[string]struct {
		minimum uint32
		steps   []step
		pages   bool
	}{
		"primary":             {1, []step{fail("b"), drain("a")}, true},
		"primary stops":       {1, []step{fail("b"), drain("a"), fail("a"), stop("a")}, true},
		"primary reboots":     {1, []step{fail("b"), drain("a"), stop("a"), boot("a"), overdue}, true},
		"drain is extended":   {1, []step{stop("b"), drain("a"), stop("a"), drain("a")}, false},
		"both in turn":        {2, []step{drain("a"), drain("b"), stop("a"), stop("b")}, false},
		"replacement starts":  {1, []step{stop("b"), drain("a"), stop("a"), boot("c")}, false},
		"replacement sticks":  {1, []step{stop("b"), drain("a"), stop("a"), boot("c"), overdue}, true},
		"no minimum":          {0, []step{fail("b"), drain("a")}, true},
		"below the minimum":   {2, []step{fail("b"), drain("a")}, true},
		"one had left":        {2, []step{stop("b"), drain("a"), stop("a")}, true},
		"failed before":       {1, []step{fail("b"), fail("a"), drain("a")}, true},
		"drain has ended":     {1, []step{stop("b"), drain("a"), stop("a"), resume}, true},
		"drained again":       {1, []step{stop("b"), drain("a"), stop("a"), resume, drain("a")}, true},
		"the other one fails": {1, []step{drain("a"), stop("a"), fail("b")}, true},
		"the other leaves":    {1, []step{drain("a"), stop("a"), stop("b")}, true},
		"two of three":        {2, []step{start("c"), fail("c"), drain("b"), drain("a")}, true},
		"a replica too":       {1, []step{start("c"), fail("c"), fail("b"), drain("a"), drain("b")}, true},
		"all replicas too":    {1, []step{fail("b"), drain("b"), drain("a"), fail("a"), stop("a")}, false},
		"last one reboots":    {1, []step{stop("b"), drain("a"), stop("a"), boot("a"), overdue}, false},
		"one drain has ended": {2, []step{drain("a"), drain("b"), stop("a"), stop("b"), resume}, true},
		"one is back first":   {2, []step{drain("b"), drain("a"), stop("a"), stop("b"), boot("a"), resume}, false},
		"successor leaves":    {1, []step{stop("b"), drain("a"), stop("a"), start("c"), stop("c")}, true},
	} {
		for _, compacts := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				testSweep(t, func(f *fixture) {
					f.Logf("compacts: %t", compacts)
					f.expect(c.minimum)
					for _, step := range append([]step{start("a"), start("b")}, c.steps...) {
						if compacts {
							f.forgetPast()
						}
						step(f)
						f.run(time.Second)
					}
					f.wantPage(c.pages)
					f.forgetPast()
					f.run(roundEvery)
					f.wantIdle()
					if !c.pages || f.skew == 0 { // the fixture does not skew the time of a revision
						f.wantPage(c.pages)
					}

					f.remove(registry.NodeOverrideKey("a"))
					f.remove(registry.NodeOverrideKey("b"))
					f.run(time.Second)
					f.wantKeys(hostrecord.DrainPrefix, "")
				})
			})
		}
	}
}

func TestDrainAtTheMinimumNeedsNoRecordAtFirst(t *testing.T) {
	testSweep(t, func(f *fixture) {
		f.expect(1)
		key := f.register("web", "h1", f.keptLease())
		f.override(registry.NodeOverrideKey("h1"), registry.AdminMaintenance)
		f.remove(key)
		f.wantPage(false)
	})
}
