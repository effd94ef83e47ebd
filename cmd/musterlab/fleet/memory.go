package fleet

import (
	"context"
	"errors"
	"fmt"

	"github.com/musterhq/muster/internal/testutil/cgroup"
	"github.com/musterhq/muster/sdk"
)

// fullHistory is the share of the size at which compaction starts that counts as a full store.
const fullHistory = 0.98

// runMemory runs the part that checks whether a fleet fits the members' memory.
func runMemory(ctx context.Context, o *options) error {
	f, err := newFleet(o, "memory")
	if err != nil {
		return err
	}
	defer f.close()
	if o.follow != followAll {
		f.firstWire = o.agents + o.lightClients
	}

	for range 3 {
		memory, err := cgroup.NewMemory(ctx, o.memberMemory<<20)
		if err != nil {
			return err
		}
		f.onClose(func() { _ = memory.Remove() })
		f.memories = append(f.memories, memory)
	}

	g, r := &growth{fleet: f}, o.report
	r.beginTable(fmt.Sprintf("Members with %d MiB; --follow=%s, %g changes/s", o.memberMemory, o.follow, o.rate))
	run := func(column, phase string, do func(context.Context) error) bool {
		return r.run(ctx, column, phase, func() error { return errors.Join(do(ctx), f.reportMemory(phase)) })
	}

	ok := run("baseline", "start", g.start)
	for _, size := range o.sizes {
		for _, p := range []phase{
			{"grow", func(ctx context.Context) error { return g.grow(ctx, size) }},
			{"history", f.fillHistory},
			{"leader", f.killLeader},
			{"afterwards", func(ctx context.Context) error {
				return errors.Join(f.settle(ctx), sleep(ctx, f.quietTime))
			}},
		} {
			ok = ok && run(fmt.Sprint(size, " hosts"), p.name, p.run)
		}
	}
	return nil
}

// reportMemory reports the members' peaks during a phase, and fails if one has not survived it.
func (f *fleet) reportMemory(phase string) (err error) {
	for i, server := range f.servers {
		peak, peakErr := f.memories[i].TakePeak()
		f.report.add(plain(phase+": peak memory of "+server.name, float64(peak>>20), "MiB"))

		kills, killErr := f.memories[i].CountOOMKills()
		if kills > 0 {
			killErr = fmt.Errorf("the kernel killed %s for lack of memory", server.name)
		}
		err = errors.Join(err, peakErr, killErr, server.alive())
	}
	return err
}

// fillHistory rewrites keys until the cluster compacts, and then until the store is nearly as large
// as it was at that moment.
func (f *fleet) fillHistory(ctx context.Context) error {
	first, err := f.members.addHistory(ctx)
	if err != nil {
		return err
	}

	// The member that reports the size may apply the compaction later than the one that is read.
	now, largest := first, first.DBSizeInUse
	for compacted := false; !compacted || now.DBSizeInUse == largest; {
		if now, err = f.members.addHistory(ctx); err != nil {
			return err
		}
		largest = max(largest, now.DBSizeInUse)

		_, err = f.members.admin.Get(ctx, "bench", sdk.WithRev(first.Header.Revision))
		if compacted = errors.Is(err, sdk.ErrCompacted); err != nil && !compacted {
			return err
		}
	}

	for full := false; !full; full = float64(now.DBSizeInUse) >= fullHistory*float64(largest) {
		if now, err = f.members.addHistory(ctx); err != nil {
			return err
		}
	}

	f.report.add(
		plain("quota", float64(now.DBSizeQuota>>20), "MiB"),
		plain("store before the first write", float64(first.DBSizeInUse>>20), "MiB"),
		plain("store when compaction starts", float64(largest>>20), "MiB"),
		plain("store with a full history", float64(now.DBSizeInUse>>20), "MiB"),
	)
	return nil
}

// addHistory rewrites keys that are about as large as instances, and returns a member's status.
func (c *members) addHistory(ctx context.Context) (sdk.MemberStatus, error) {
	var txn sdk.Txn
	for i := range 128 {
		txn.Then = append(txn.Then, sdk.OpPut(fmt.Sprint("/history/", i), make([]byte, 300)))
	}
	if _, err := c.admin.Txn(ctx, txn); err != nil {
		return sdk.MemberStatus{}, err
	}

	return c.admin.Status(ctx, c.endpoints()[0])
}
