package server

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestDeletedKeysAreCompactedOnlyWhenTheirSpaceIsNeeded(t *testing.T) {
	// Each step is the live data and the history, in MiB. Only the last one must cause a compaction.
	for name, c := range map[string]struct {
		quota int64
		steps [][2]int64
	}{
		"one deletion":           {2048, [][2]int64{{200, 0}, {150, 51}, {150, 59}, {150, 60}}},
		"several deletions":      {2048, [][2]int64{{200, 0}, {190, 10}, {180, 20}, {170, 30}, {170, 39}}},
		"small keys":             {2048, [][2]int64{{200, 0}, {150, 70}, {150, 78}, {150, 79}}},
		"new keys afterwards":    {2048, [][2]int64{{200, 0}, {0, 200}, {9, 200}}},
		"most of the quota":      {128, [][2]int64{{100, 0}, {60, 40}, {0, 100}, {0, 109}}},
		"a nearly full store":    {128, [][2]int64{{120, 0}, {0, 120}}},
		"rewrites":               {128, [][2]int64{{10, 86}, {10, 87}}},
		"rewrites and a removal": {128, [][2]int64{{10, 86}, {9, 89}}},
		"an upgrade":             {2048, [][2]int64{{10, 300}}},
	} {
		var grace deletionGrace
		for i, step := range c.steps {
			live, history := step[0]<<20, step[1]<<20
			usage := storeUsage{used: live + history, history: history, quota: c.quota << 20, rev: int64(i)}
			historyAt := func(rev int64) int64 { return c.steps[rev][1] << 20 }
			var got int64
			got, grace = decideCompaction(usage, []int64{128 << 20}, historyAt, grace)
			if (got > 0) != (i == len(c.steps)-1) {
				t.Errorf("%s: discards %d bytes at step %d", name, got, i)
			}
		}
	}
}

func TestRaisingTheQuotaKeepsTheHistoryThatFitsInIt(t *testing.T) {
	slot.Parallel(t)
	cfg, _ := testConfig(t)
	cfg.QuotaBackendBytes, cfg.AutoCompactionRetention = 4<<20, "0"
	s := openReady(t, cfg)
	kv := pb.NewKVClient(client(t, s))
	for range 7 {
		if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 512<<10)}); err != nil {
			t.Fatal(err)
		}
	}
	closeServer(t, s)

	cfg.QuotaBackendBytes, cfg.AutoCompactionRetention = 8<<20, retentionAuto
	s = openReady(t, cfg)
	waitUntil(t, "the new quota", func() bool { return s.node.View().Settings.Quota == cfg.QuotaBackendBytes })
	if rev := s.node.View().KV.CompactRev(); rev > 0 {
		t.Errorf("the store was compacted at revision %d", rev)
	}
}
