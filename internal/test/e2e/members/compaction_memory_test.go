package members

import (
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestTheLeaderCompactsForAFollowerWithLessMemory(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartStableCluster(t, 3, "--auto-compaction-retention=auto")
	leader := c.Leader(t, harness.Connect(t, c.Endpoints()...))
	small := c.Members[(slices.Index(c.Members, leader)+1)%3]
	small.Stop(t)
	small.Env = append(small.Env, "GOMEMLIMIT=192MiB") // for a store of 16 MiB
	small.Start(t)

	cl := harness.Connect(t, leader.Client)
	for range 20 {
		harness.Put(t, cl, "k", strings.Repeat("x", 1<<20))
	}

	harness.Eventually(t, "the history fits the small member", func() bool {
		return harness.Metric(t, leader, "etcd_mvcc_db_total_size_in_use_in_bytes") <= 16<<20
	})
}
