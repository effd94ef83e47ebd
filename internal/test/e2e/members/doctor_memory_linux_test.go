package e2e

import (
	"slices"
	"strings"
	"testing"
)

func TestTheDoctorNamesAFollowerThatNearsItsMemory(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, "--quota-backend-bytes=1000000000000000", "--initial-auto-compaction-retention=0")
	leader := c.Leader(t, connect(t, c.Endpoints()...))
	args := []string{"--endpoints=" + leader.Client}
	awaitDoctorOutput(t, args, "All is well", "is too large for the memory", "set --quota-backend-bytes ")

	small := c.Members[(slices.Index(c.Members, leader)+1)%3]
	small.Stop(t)
	small.Env = append(small.Env, "GOMEMLIMIT=128MiB") // the log's buffers alone can fill most of 64 MiB
	small.Start(t)

	cl := connect(t, leader.Client)
	for range 96 {
		put(t, cl, "k", strings.Repeat("x", 1<<20))
	}

	awaitDoctorOutput(t, args, small.Name+" may run out of memory", "--auto-compaction-retention auto")
	eventually(t, "the leader lists the problem", func() bool {
		return metric(t, leader, `muster_problems{kind="cluster",severity="warning"}`) == 1
	})

	if _, err := cl.Compact(within(t, waitTimeout), 97); err != nil {
		t.Fatal(err)
	}
	awaitDoctorOutput(t, args, "All is well")
}
