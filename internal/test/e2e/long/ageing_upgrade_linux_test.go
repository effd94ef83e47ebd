package long

import (
	"errors"
	"fmt"
	"math"
	"testing"

	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/sdk"
)

func TestSmallMembersWithLargeStoresAreUpgradedAndTakenBack(t *testing.T) {
	if !*ageing {
		t.Skip("run it with make ageing")
	}

	old := prereq.LastReleaseBinary(t)
	t.Run("history", func(t *testing.T) {
		withSmallCluster(t, old, func(c *smallCluster) { c.upgradeLargeStore(old, 100) })
	})
	t.Run("live data", func(t *testing.T) {
		withSmallCluster(t, old, func(c *smallCluster) { c.upgradeLargeStore(old, math.MaxInt64) })
	})
}

const largeQuota = 2 << 30

// liftLimits lets the store outgrow the members' memory, as that of an old cluster may have.
func (c *smallCluster) liftLimits() {
	for _, m := range c.Members() {
		m.Configure(fmt.Sprint("MUSTER_QUOTA_BACKEND_BYTES=", largeQuota), "MUSTER_AUTO_COMPACTION_RETENTION=0")
	}
	c.restartAll(func(m *cluster.Host) { m.Stop() })
	c.await("the quota is raised", func() bool { return c.catchUp(c.Host("m1")).DBSizeQuota == largeQuota })
}

// upgradeLargeStore writes more than a new cluster would hold to at most the given number of keys.
// It then upgrades the cluster and takes it back. A store that stays large first gets many more
// writes, which outrun its checkpoints, and a crash.
func (c *smallCluster) upgradeLargeStore(old string, keys int64) {
	const prefix, volume = "/old/", 200 << 20
	capacity := budget.StoreCapacity(smallMemory)
	c.liftLimits()
	first := c.catchUp(c.Host("m1")).Header.Revision

	c.runPhase("writes to the last release", func() { c.writeLargeValues(prefix, keys, volume) })
	if size := c.catchUp(c.Host("m1")).DBSizeInUse; size <= capacity {
		c.t.Fatalf("the store has %d MiB, want more than the capacity of %d", size>>20, capacity>>20)
	}
	digest := digestPrefix(c.t, c.client, prefix)

	// The upgrade guide holds the feature level for as long as a rollback must be possible.
	level := harness.ProductionLevel(c.Production)
	for _, m := range c.Members() {
		m.Configure("MUSTER_MAX_FEATURE_LEVEL="+level,
			"MUSTER_QUOTA_BACKEND_BYTES=0", "MUSTER_AUTO_COMPACTION_RETENTION=auto")
	}

	ledger, verifyLedger := c.startLedger()
	install := func(binary string) {
		for _, m := range c.Members() {
			m.Install(binary)
			m.Stop()
			m.Start()
			c.awaitWriters(ledger)
		}

		c.requireQuota(largeQuota)
		c.requireDigest(prefix, digest)
		verifyLedger()
	}

	c.runPhase("upgrade", func() { install(harness.Muster) })
	if keys < capacity/largeValueSize {
		c.awaitCompaction(first, capacity)
	} else {
		c.runPhase("more writes", func() {
			before := c.catchUp(c.Host("m1"))
			c.writeLargeValues("/new/", 100, 300<<20)
			c.awaitCompaction(before.Header.Revision, max(capacity, before.DBSizeInUse+capacity/2))
		})
		c.runPhase("crash", func() { c.restartAll((*cluster.Host).Kill) })
	}

	c.runPhase("rollback", func() {
		install(old)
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
