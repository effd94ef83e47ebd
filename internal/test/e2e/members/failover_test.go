package members

import (
	"fmt"
	"slices"
	"sync"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// leaderAndFollowers starts three members, and returns them once the leader has raised the feature level.
func leaderAndFollowers(t *testing.T) (leader *harness.Member, followers []*harness.Member) {
	t.Helper()
	c := harness.StartStableCluster(t, 3)
	for _, m := range c.Members {
		harness.Eventually(t, m.Name+" is at its own level", func() bool {
			level := harness.Metric(t, m, "muster_cluster_feature_level")
			return level == harness.Metric(t, m, "muster_server_feature_level")
		})
	}
	leader = c.Leader(t, harness.Connect(t, c.Endpoints()...))
	return leader, slices.DeleteFunc(slices.Clone(c.Members), func(m *harness.Member) bool { return m == leader })
}

func TestFollowersGiveUpAKilledLeaderWithoutWaitingForItsSilence(t *testing.T) {
	slot.Parallel(t)
	leader, followers := leaderAndFollowers(t)
	leader.Kill()
	for _, m := range followers {
		m.Await(t, harness.WaitTimeout, `"because":"its connections are closed"`)
		harness.Put(t, harness.Connect(t, m.Client), "k", "v")
	}
}

func TestWritesThatAFrozenLeaderHasSwallowedAreAppliedOnce(t *testing.T) {
	slot.Parallel(t)
	leader, followers := leaderAndFollowers(t)
	clients := []*clientv3.Client{harness.Connect(t, followers[0].Client), harness.Connect(t, followers[1].Client)}

	leader.Signal(t, syscall.SIGSTOP)
	var writers sync.WaitGroup
	for i, cl := range clients {
		writers.Go(func() {
			if _, err := cl.Put(harness.Within(t, harness.WaitTimeout), fmt.Sprint("k", i), "v"); err != nil {
				t.Errorf("the put at %s: %v", followers[i].Name, err)
			}
		})
	}
	writers.Wait()
	leader.Signal(t, syscall.SIGCONT)

	kvs := harness.Get(t, harness.Connect(t, leader.Client), "k", clientv3.WithPrefix()).Kvs
	if len(kvs) != 2 || kvs[0].Version != 1 || kvs[1].Version != 1 {
		t.Errorf("got %v, want two keys that were written once", kvs)
	}
}
