package members

import (
	"fmt"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestALeaderWithoutAFlagLeavesTheClustersSettingsAsTheyAre(t *testing.T) {
	slot.Parallel(t)
	const quota, ops = 200_000, 150
	c := harness.NewCluster(t, 2, "--unsafe-no-fsync")
	told, untold := c.Members[0], c.Members[1]
	told.Args = append(told.Args, fmt.Sprint("--quota-backend-bytes=", quota), fmt.Sprint("--max-txn-ops=", ops), "--max-request-bytes=3000000")
	for _, m := range c.Members {
		m.Launch(t)
	}
	clients := map[*harness.Member]*clientv3.Client{}
	for _, m := range c.Members {
		m.AwaitReady(t)
		clients[m] = harness.Connect(t, m.Client)
	}
	quotaOf := func(m *harness.Member) int64 {
		st, err := harness.MemberStatus(t, clients[m], m)
		if err != nil {
			return -1
		}
		return st.DbSizeQuota
	}

	c.MakeLeader(t, clients[told], told)
	harness.Eventually(t, "both have the leader's quota", func() bool {
		return quotaOf(told) == quota && quotaOf(untold) == quota
	})
	c.MakeLeader(t, clients[untold], untold)
	// After each write, the leader proposes an entry that makes the members compare hashes. If the
	// leader is going to propose its settings, it has done so by then. The test writes twice,
	// because the hash entry for the first write may be applied before the test reads the applied
	// index.
	written := func(key string) uint64 {
		t.Helper()
		put, err := clients[untold].Put(harness.Within(t, harness.WaitTimeout), key, "v")
		if err != nil {
			t.Fatal(err)
		}
		var at uint64
		harness.Eventually(t, "the write is counted", func() bool {
			st, err := harness.MemberStatus(t, clients[untold], untold)
			if err == nil && st.Header.Revision >= put.Header.Revision {
				at = st.RaftAppliedIndex
			}
			return at > 0
		})
		return at
	}
	at := written("k")
	written("l")
	harness.Eventually(t, "the new leader has hashes compared", func() bool {
		st, err := harness.MemberStatus(t, clients[untold], untold)
		return err == nil && (st.RaftAppliedIndex > at+1 || st.DbSizeQuota != quota)
	})
	for _, m := range c.Members {
		if got := quotaOf(m); got != quota {
			t.Errorf("%s: the quota is %d under a leader without the flag, want %d", m.Name, got, quota)
		}
		var many []clientv3.Op
		for i := range ops {
			many = append(many, clientv3.OpPut(fmt.Sprint("k", i), "v"))
		}
		if _, err := clients[m].Txn(harness.Within(t, harness.WaitTimeout)).Then(many...).Commit(); err != nil {
			t.Errorf("%s: a txn of %d operations: %v", m.Name, ops, err)
		}
		_, err := clients[m].Txn(harness.Within(t, harness.WaitTimeout)).Then(append(many,
			clientv3.OpGet("k"))...).Commit()
		if err == nil {
			t.Errorf("%s accepted a txn of %d operations", m.Name, ops+1)
		}
	}
}
