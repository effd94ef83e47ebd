package server

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAutoDiscardsHistoryOnlyUnderPressure(t *testing.T) {
	const m = 1 << 20
	for name, c := range map[string]struct {
		storeUsage
		want int64
	}{
		"empty":                           {storeUsage{quota: 800 * m}, 0},
		"no quota":                        {storeUsage{used: 900 * m, history: 900 * m, quota: -1}, 0},
		"at three quarters":               {storeUsage{used: 600 * m, history: 500 * m, quota: 800 * m}, 0},
		"above three quarters":            {storeUsage{used: 600*m + 1, history: 500 * m, quota: 800 * m}, 250 * m},
		"no room for the largest request": {storeUsage{used: 5*m + 1, history: 4 * m, quota: 8 * m, maxRequest: 3 * m}, 2 * m},
		"requests as large as the quota":  {storeUsage{used: 4 * m, history: 4 * m, quota: 8 * m, maxRequest: 8 * m}, 0},
		"history within half of the room": {storeUsage{used: 750 * m, history: 50 * m, quota: 800 * m}, 0},
		"history beyond half of the room": {storeUsage{used: 760 * m, history: 60 * m, quota: 800 * m}, 30 * m},
		"alarm, history only":             {storeUsage{used: 800 * m, history: 800 * m, quota: 800 * m, noSpace: true}, 450 * m},
		"alarm, much live data":           {storeUsage{used: 800 * m, history: 120 * m, quota: 800 * m, noSpace: true}, 110 * m},
		"alarm, live data at its end":     {storeUsage{used: 800 * m, history: 100 * m, quota: 800 * m, noSpace: true}, 100 * m},
		"alarm that history cannot end":   {storeUsage{used: 801 * m, history: 2 * m, quota: 800 * m, noSpace: true}, 0},
		"reserve fills with history":      {storeUsage{used: 820 * m, history: 20 * m, quota: 800 * m, noSpace: true}, 10 * m},
		"alarm raised by hand":            {storeUsage{used: 100 * m, history: 90 * m, quota: 800 * m, noSpace: true}, 0},
	} {
		if got := c.excess(); got != c.want {
			t.Errorf("%s: discards %d bytes, want %d", name, got, c.want)
		}
	}
}

func TestRetentionAutoIsAcceptedInEveryMode(t *testing.T) {
	for _, mode := range []string{"", "periodic", "revision"} {
		c := Config{AutoCompactionMode: mode, AutoCompactionRetention: " Auto"}
		if got, err := c.retention(); err != nil || got != (Retention{Auto: true}) {
			t.Errorf("mode %q: %+v, %v", mode, got, err)
		}
	}
	for _, c := range []Config{
		{AutoCompactionMode: "hourly", AutoCompactionRetention: "auto"},
		{AutoCompactionRetention: "0", InitialAutoCompactionRetention: "1h"},
	} {
		if _, err := c.retention(); err == nil {
			t.Errorf("%q, %q and %q are accepted", c.AutoCompactionMode, c.AutoCompactionRetention, c.InitialAutoCompactionRetention)
		}
	}
}

// smallStore opens a member with a quota of 4 MB. The environ argument lists environment variables
// with further settings.
func smallStore(t *testing.T, dir string, environ ...string) (s *Server, put func() error) {
	t.Helper()
	cfg, _ := testConfig(t)
	cfg.DataDir, cfg.QuotaBackendBytes = dir, 4_000_000
	if _, err := cfg.AddFlags(pflag.NewFlagSet("", pflag.ContinueOnError)).Resolve(environ); err != nil {
		t.Fatal(err)
	}
	s = open(t, cfg)
	if err := s.node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	kv := pb.NewKVClient(client(t, s))
	return s, func() error {
		_, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 200_000)})
		return rpctypes.Error(err)
	}
}

func waitUntil(t *testing.T, what string, done func() bool) {
	t.Helper()
	cluster.Eventually(t, 30*time.Second, 5*time.Millisecond, what, done)
}

// initialNone creates a cluster that keeps all history, as a plain member of 0.9.0 does.
const initialNone = "MUSTER_INITIAL_AUTO_COMPACTION_RETENTION=0"

func TestANewClusterCompactsUnlessItIsToldOtherwise(t *testing.T) {
	slot.Parallel(t)
	// The first start has the retention, and the second has none.
	for retention, want := range map[string][2]string{
		"": {"auto", "auto"}, "auto": {"auto", "auto"}, "0": {"0", "0"}, "1h": {"1h0m0s", "0"},
	} {
		cfg, _ := testConfig(t)
		cfg.HeartbeatInterval, cfg.ElectionTimeout = 10*time.Millisecond, 100*time.Millisecond
		var got [2]string
		for i, value := range []string{retention, ""} {
			cfg.AutoCompactionRetention = value
			s := openReady(t, cfg)
			got[i] = s.retentionInForce()
			closeServer(t, s)
		}
		if got != want {
			t.Errorf("with %q: got %q, want %q", retention, got, want)
		}
	}
}

func TestAnExistingStoreKeepsItsHistoryUntilAutoIsSetAndThenRecovers(t *testing.T) {
	slot.Parallel(t)
	dir := t.TempDir()
	s, put := smallStore(t, dir, initialNone)
	waitUntil(t, "the store to fill", func() bool { return errors.Is(put(), rpctypes.ErrNoSpace) })
	closeServer(t, s)

	s, put = smallStore(t, dir)
	if err := put(); !errors.Is(err, rpctypes.ErrNoSpace) || s.retentionInForce() != "0" || s.node.View().KV.CompactRev() > 0 {
		t.Fatalf("after an upgrade: %v, retention %s, compacted at %d", err, s.retentionInForce(), s.node.View().KV.CompactRev())
	}
	closeServer(t, s)

	s, put = smallStore(t, dir, "MUSTER_AUTO_COMPACTION_RETENTION=auto")
	waitUntil(t, "the alarm to end without a write", func() bool { return !s.node.View().HasAlarm(pb.AlarmType_NOSPACE) })
	if err := put(); err != nil || s.node.View().KV.HistoryBytes() < 1_000_000 {
		t.Errorf("%v, with %d bytes of history left", err, s.node.View().KV.HistoryBytes())
	}
}

func TestANewClusterRemembersItsInitialRetention(t *testing.T) {
	slot.Parallel(t)
	dir := t.TempDir()
	s, _ := smallStore(t, dir)
	waitUntil(t, "the retention to be recorded", func() bool { return s.retentionInForce() == "auto" })
	closeServer(t, s)

	s, put := smallStore(t, dir)
	for range 60 { // write three times the quota
		waitUntil(t, "a put to pass", func() bool { return put() == nil })
	}
	_, metrics := get(t, s.ClientURLs()[0]+"/metrics")
	if !strings.Contains(metrics, `muster_server_auto_compaction{retention="auto"} 1`) || !strings.Contains(metrics, "muster_mvcc_history_bytes ") {
		t.Error("the metrics lack the retention or the size of the history")
	}
	closeServer(t, s)

	s, _ = smallStore(t, dir, "MUSTER_AUTO_COMPACTION_RETENTION=0")
	if got := s.retentionInForce(); got != "0" {
		t.Errorf("with an explicit 0 the retention is %s", got)
	}
}

// initialMembers returns a function that opens one of n initial members of a cluster.
func initialMembers(t *testing.T, n int) func(i int, environ ...string) *Server {
	t.Helper()
	var dirs, urls, peers []string
	for i := range n {
		dirs, urls = append(dirs, t.TempDir()), append(urls, "http://"+cluster.FreeAddr(t))
		peers = append(peers, fmt.Sprintf("m%d=%s", i, urls[i]))
	}
	return func(i int, environ ...string) *Server {
		cfg, _ := testConfig(t)
		cfg.Name, cfg.DataDir, cfg.ListenPeerURLs = fmt.Sprint("m", i), dirs[i], urls[i:i+1]
		environ = append(environ,
			"MUSTER_INITIAL_CLUSTER="+strings.Join(peers, ","), "MUSTER_INITIAL_ADVERTISE_PEER_URLS="+urls[i])
		if _, err := cfg.AddFlags(pflag.NewFlagSet("", pflag.ContinueOnError)).Resolve(environ); err != nil {
			t.Fatal(err)
		}
		return open(t, cfg)
	}
}

func TestTheInitialRetentionSurvivesRestartsBeforeTheFirstQuorum(t *testing.T) {
	slot.Parallel(t)
	start := initialMembers(t, 2)
	closeServer(t, start(0))
	closeServer(t, start(1))
	a, b := start(0), start(1)
	waitUntil(t, "the retention to be recorded", func() bool { return a.retentionInForce() == "auto" && b.retentionInForce() == "auto" })
}

func TestAnInitialMemberThatStartsLateLeavesTheRetentionAlone(t *testing.T) {
	slot.Parallel(t)
	start := initialMembers(t, 3)
	first, _ := start(0, initialNone), start(1, initialNone)
	kv := pb.NewKVClient(client(t, first))
	waitUntil(t, "a write", func() bool {
		_, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
		return err == nil
	})
	late := start(2)
	// Call this directly instead of relying on the background call, so that the test knows when it
	// has finished.
	late.recordAutoCompaction(t.Context())
	if got := late.retentionInForce(); got != "0" {
		t.Errorf("the retention is %s", got)
	}
}

func TestAFollowerIsReadyAlthoughTheFirstLeaderRecordsNoRetention(t *testing.T) {
	start := initialMembers(t, 3)
	first, _ := start(0, initialNone), start(1, initialNone)
	waitUntil(t, "a leader", func() bool { return first.node.Leader() != 0 })

	began := time.Now()
	follower := start(2)
	<-follower.Ready()
	if took, got := time.Since(began), follower.retentionInForce(); took >= mountTimeout || got != "0" {
		t.Errorf("ready after %v with the retention %s, want less than %v and 0", took, got, mountTimeout)
	}
}

func TestAnExistingEmptyClusterIsNotBootstrapping(t *testing.T) {
	slot.Parallel(t)
	dir := t.TempDir()
	s, _ := smallStore(t, dir)
	closeServer(t, s)
	if s, _ = smallStore(t, dir); s.node.Bootstrapping() {
		t.Error("a member that has served counts as bootstrapping")
	}
}

func TestHistoryIsCompactedWhenLiveDataTakesMuchOfTheReserve(t *testing.T) {
	const quota, reserved = 4 << 20, 400 << 10
	if got := (storeUsage{used: quota + reserved, history: 100 << 10, quota: quota, reserved: reserved, noSpace: true}).excess(); got != 50<<10 {
		t.Errorf("got %d bytes to discard, want half of the history", got)
	}
}
