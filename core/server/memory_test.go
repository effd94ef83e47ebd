package server

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/node/nodetest"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestHistoryYieldsToMemory(t *testing.T) {
	const m = 1 << 20
	for name, c := range map[string]struct{ live, history, quota, capacity, want int64 }{
		"at the capacity":           {28, 100, 2048, 128, 0},
		"above the capacity":        {28, 101, 2048, 128, 51},
		"far above, as at upgrades": {28, 400, 2048, 128, 350},
		"no quota":                  {28, 101, -1, 128, 51},
		"unknown memory":            {28, 1400, 2048, 0, 0},
		"room for the quota":        {28, 1500, 2048, 2048, 0},
		"room for three quarters":   {28, 1500, 2048, 1552, 0},
		"the quota comes first":     {28, 1510, 2048, 1552, 755},
		"outgrown, little history":  {200, 16, 2048, 128, 0},
		"outgrown, more history":    {200, 17, 2048, 128, 9},
	} {
		u := storeUsage{used: (c.live + c.history) * m, history: c.history * m, quota: c.quota * m}
		u.capacity = c.capacity * m
		if got := u.excess(); got != c.want*m {
			t.Errorf("%s: discards %d MiB, want %d", name, got/m, c.want)
		}
	}
}

// openWithEnv opens a member with further settings from environ, and waits until it is ready.
func openWithEnv(t *testing.T, cfg Config, environ ...string) *Server {
	t.Helper()
	if _, err := cfg.AddFlags(pflag.NewFlagSet("", pflag.ContinueOnError)).Resolve(environ); err != nil {
		t.Fatal(err)
	}
	return openReady(t, cfg)
}

func TestANewClustersQuotaFollowsTheSystemsMemory(t *testing.T) {
	slot.Parallel(t)
	for memory, want := range map[memoryLimits]int64{
		{system: 512 << 20, process: 512 << 20}: 128 << 20,
		{system: 8 << 30, process: 512 << 20}:   2 << 30,
		{system: 8 << 30, high: 512 << 20}:      128 << 20,
		{process: 512 << 20}:                    2 << 30,
	} {
		cfg, _ := testConfig(t)
		cfg.memory = memory
		if got := openWithEnv(t, cfg).node.View().Settings.Quota; got != want {
			t.Errorf("%+v: the quota is %d, want %d", memory, got, want)
		}
	}
}

func TestAStoreThatOutgrowsItsMemoryIsCompactedOnlyUnderAuto(t *testing.T) {
	slot.Parallel(t)
	cfg, log := testConfig(t)
	cfg.memory = memoryLimits{system: 8 << 30, process: 128 << 20} // for a store of 16 MiB
	s := openWithEnv(t, cfg, initialNone)
	kv := pb.NewKVClient(client(t, s))
	for range 30 {
		if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 1<<20)}); err != nil {
			t.Fatal(err)
		}
	}
	closeServer(t, s)
	if rev := s.node.View().KV.CompactRev(); rev > 0 {
		t.Fatalf("without auto, the store was compacted at revision %d", rev)
	}

	cfg.memory.system = cfg.memory.process
	s = openWithEnv(t, cfg, "MUSTER_AUTO_COMPACTION_RETENTION=auto")
	if !log.has("may not fit") {
		t.Error("the member did not warn of its data's size")
	}
	waitUntil(t, "a compaction without a write", func() bool { return s.node.View().Used < 16<<20 })
	if v := s.node.View(); v.KV.HistoryBytes() < 6<<20 || v.Settings.Quota != 2<<30 {
		t.Errorf("%d bytes of history are left, and the quota is %d", v.KV.HistoryBytes(), v.Settings.Quota)
	}
}

func TestOfRestoredClustersOnlyThoseFromEtcdGetTheInitialRetention(t *testing.T) {
	slot.Parallel(t)
	newMember := func() (Config, restore.Config) {
		cfg, _ := testConfig(t)
		cfg.memory = memoryLimits{system: 512 << 20, process: 512 << 20}
		members := map[string][]string{cfg.Name: {"http://127.0.0.1:1"}}
		return cfg, restore.Config{Dir: cfg.DataDir, Name: cfg.Name, InitialCluster: members}
	}
	// Like etcd's snapshots, this one has no leader's time.
	file := filepath.Join(t.TempDir(), "etcd.db")
	if err := os.WriteFile(file, nodetest.Snapshot(t), 0o600); err != nil {
		t.Fatal(err)
	}
	fromEtcd := func() Config {
		cfg, target := newMember()
		if _, err := restore.Snapshot(t.Context(), target, file, restore.Options{AdvanceRevision: true}); err != nil {
			t.Fatal(err)
		}
		return cfg
	}

	s := openWithEnv(t, fromEtcd())
	waitUntil(t, "the retention to be recorded", func() bool { return s.retentionInForce() == "auto" })
	if quota := s.node.View().Settings.Quota; quota != 2<<30 {
		t.Errorf("the restored cluster's quota is %d", quota)
	}

	served := fromEtcd()
	s = openWithEnv(t, served, "MUSTER_AUTO_COMPACTION_RETENTION=0")
	closeServer(t, s)
	restored, target := newMember()
	if _, err := restore.State(t.Context(), target, s.node.View(), restore.Options{}); err != nil {
		t.Fatal(err)
	}
	for name, cfg := range map[string]Config{"an earlier import": served, "Muster's own snapshot": restored} {
		if s := openWithEnv(t, cfg); s.isNewCluster() || s.retentionInForce() != "0" {
			t.Errorf("%s does not keep its retention", name)
		}
	}
}
