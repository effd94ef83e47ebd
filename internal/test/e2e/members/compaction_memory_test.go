package e2e

import (
	"slices"
	"strings"
	"testing"
)

func TestTheLeaderCompactsForAFollowerWithLessMemory(t *testing.T) {
	t.Parallel()
	c := startStableCluster(t, 3, "--auto-compaction-retention=auto")
	leader := c.Leader(t, connect(t, c.Endpoints()...))
	small := c.Members[(slices.Index(c.Members, leader)+1)%3]
	small.Stop(t)
	small.Env = append(small.Env, "GOMEMLIMIT=192MiB") // for a store of 16 MiB
	small.Start(t)

	cl := connect(t, leader.Client)
	for range 20 {
		put(t, cl, "k", strings.Repeat("x", 1<<20))
	}

	eventually(t, "the history fits the small member", func() bool {
		return metric(t, leader, "etcd_mvcc_db_total_size_in_use_in_bytes") <= 16<<20
	})
}
