package members

import (
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestTheDoctorNamesAFollowerThatNearsItsMemory(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3, "--quota-backend-bytes=1000000000000000", "--initial-auto-compaction-retention=0")
	leader := c.Leader(t, harness.Connect(t, c.Endpoints()...))
	args := []string{"--endpoints=" + leader.Client}
	awaitDoctorOutput(t, args, "All is well", "is too large for the memory", "set --quota-backend-bytes ")

	small := c.Members[(slices.Index(c.Members, leader)+1)%3]
	small.Stop(t)
	small.Env = append(small.Env, "GOMEMLIMIT=128MiB") // the log's buffers alone can fill most of 64 MiB
	small.Start(t)

	cl := harness.Connect(t, leader.Client)
	for range 96 {
		harness.Put(t, cl, "k", strings.Repeat("x", 1<<20))
	}

	awaitDoctorOutput(t, args, small.Name+" may run out of memory", "--auto-compaction-retention auto")
	harness.Eventually(t, "the leader lists the problem", func() bool {
		return harness.Metric(t, leader, `muster_problems{kind="cluster",severity="warning"}`) == 1
	})

	if _, err := cl.Compact(harness.Within(t, harness.WaitTimeout), 97); err != nil {
		t.Fatal(err)
	}
	awaitDoctorOutput(t, args, "All is well")
}
