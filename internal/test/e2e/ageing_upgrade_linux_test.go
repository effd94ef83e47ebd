package e2e

import (
	"errors"
	"flag"
	"math"
	"os"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/sdk"
)

var ageingFrom = flag.String("ageing-from", "", "`binary` of release 0.6.0, which creates large stores (make ageing)")

func TestSmallMembersWithLargeStoresAreUpgradedAndTakenBack(t *testing.T) {
	if *ageingFrom == "" {
		t.Skip("run it with make ageing")
	}

	t.Run("history", func(t *testing.T) {
		withSmallCluster(t, *ageingFrom, func(c *smallCluster) { c.upgradeLargeStore(100) })
	})
	t.Run("live data", func(t *testing.T) {
		withSmallCluster(t, *ageingFrom, func(c *smallCluster) { c.upgradeLargeStore(math.MaxInt64) })
	})
}

// upgradeLargeStore writes more than a new cluster would hold to at most the given number of keys.
// It then upgrades the cluster and takes it back. A store that stays large first gets many more
// writes, which outrun its checkpoints, and a crash.
func (c *smallCluster) upgradeLargeStore(keys int64) {
	const prefix, volume, oldQuota = "/old/", 200 << 20, 2 << 30
	capacity := budget.StoreCapacity(smallMemory)
	first := c.catchUp(c.Host("m1")).Header.Revision

	c.runPhase("writes to 0.6.0", func() { c.writeLargeValues(prefix, keys, volume) })
	if size := c.catchUp(c.Host("m1")).DBSizeInUse; size <= capacity {
		c.t.Fatalf("the store has %d MiB, want more than the capacity of %d", size>>20, capacity>>20)
	}
	digest := digestPrefix(c.t, c.client, prefix)

	// The upgrade guide holds the feature level for as long as a rollback must be possible.
	level := productionLevel(c.Production)
	for _, m := range c.Members() {
		m.Configure("MUSTER_MAX_FEATURE_LEVEL=" + level)
	}

	ledger, verifyLedger := c.startLedger()
	install := func(binary string) {
		for _, m := range c.Members() {
			m.Install(binary)
			m.Stop()
			m.Start()
			c.awaitWriters(ledger)
		}

		c.requireQuota(oldQuota)
		c.requireDigest(prefix, digest)
		verifyLedger()
	}

	c.runPhase("upgrade", func() { install(muster) })
	if keys < capacity/largeValueSize {
		c.awaitCompaction(first, capacity)
	} else {
		c.runPhase("more writes", func() {
			before := c.catchUp(c.Host("m1"))
			c.writeLargeValues("/new/", 100, 300<<20)
			c.awaitCompaction(before.Header.Revision, max(capacity, before.DBSizeInUse+capacity/2))
		})
		c.runPhase("crash", func() { c.restartAll((*cluster.Host).Kill) })
		c.awaitShortLogs()
	}

	c.runPhase("rollback", func() {
		install(*ageingFrom)
		c.AwaitService()
	})
	ledger.stop()
}

// awaitCompaction waits until each member has discarded a revision, and stores at most size bytes.
func (c *smallCluster) awaitCompaction(rev, size int64) {
	for _, m := range c.Members() {
		c.await(m.Name+" has compacted its history", func() bool {
			_, err := c.direct[m.Name].Get(c.t.Context(), "greeting", sdk.WithRev(rev))
			return errors.Is(err, sdk.ErrCompacted) && c.catchUp(m).DBSizeInUse <= size
		})
	}
}

// awaitShortLogs waits until the checkpoints have caught up with the writes, as the upgrade guide asks.
func (c *smallCluster) awaitShortLogs() {
	for _, m := range c.Members() {
		c.await(m.Name+" has a log of at most a third of its memory", func() bool {
			var size int64
			for _, name := range must[[]string](c.t)(filepath.Glob(m.Path("var/lib/muster/data/log/*.wal"))) {
				if info, err := os.Stat(name); err == nil {
					size += info.Size()
				}
			}
			return size > 0 && size <= smallMemory/3
		})
	}
}
