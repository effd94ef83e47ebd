package node

import (
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
)

// rewrite adds the given number of MiB to the history, and lets the member become idle.
func (m *member) rewrite(t *testing.T, mib int) {
	t.Helper()
	for range mib {
		if err := m.put(t, "k", strings.Repeat("x", 1<<20)); err != nil {
			t.Fatal(err)
		}
	}
	<-time.After(3 * time.Second)
}

// compact discards the history, and lets the member become idle.
func (m *member) compact(t *testing.T) {
	t.Helper()
	body, err := proto.Marshal(&pb.CompactionRequest{Revision: m.View().KV.Rev()})
	if err == nil {
		_, err = m.Propose(t.Context(), machine.Compact, body, "", 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	<-time.After(3 * time.Second)
}

func TestASmallMemberKeepsWhatItLoadsAtAStartSmall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newClusterOn(t, 1, func(c *Config) { c.Memory, c.NoSync = 24<<20, true })[0]
		m.rewrite(t, 17)
		if size := m.Checkpoints.List()[0].Size; size < 15<<20 {
			t.Errorf("the checkpoint holds only %d bytes of the log", size)
		}

		m.compact(t)
		if size := m.Checkpoints.List()[0].Size; size > 2<<20 {
			t.Errorf("after a compaction, the checkpoint still has %d bytes", size)
		}
	})
}

func TestALeaderReleasesTheStateThatItHasSent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 3, func(c *Config) { c.KeepBytes, c.NoSync = 1, true })
		i := slices.IndexFunc(ms, func(m *member) bool { return m.Leader() == m.ID() })
		leader, follower := ms[i], ms[(i+1)%3]
		follower.stop(t)
		leader.rewrite(t, 2)
		sent := weak.Make(leader.View())

		follower.restart(t)
		follower.ready(t)
		leader.rewrite(t, 1)
		runtime.GC()
		if sent.Value() != nil {
			t.Error("the leader still holds the state that it has sent")
		}
	})
}

func TestOnlyDataThatMayNotFitCausesAWarning(t *testing.T) {
	for _, c := range []struct {
		memory, checkpoint, log int64 // MiB
		warnings                int
	}{
		{512, 150, 100, 0},
		{512, 256, 0, 1},
		{512, 256, 150, 1},
		{512, 0, 300, 1},
		{8192, 2200, 512, 0},
		{0, 8192, 0, 0},
	} {
		var log strings.Builder
		cfg := Config{Memory: c.memory << 20, Logger: slog.New(slog.NewTextHandler(&log, nil))}
		check := cfg.newLoadCheck()
		check.checkCheckpoint(c.checkpoint << 20)
		check.checkLog(c.log << 20)
		if got := strings.Count(log.String(), "may not fit"); got != c.warnings {
			t.Errorf("%+v: %d warnings", c, got)
		}
	}
}

func TestOnlyTheFirstLeaderSetsTheInitialQuota(t *testing.T) {
	t.Parallel()
	const initial, standard = 128 << 20, 2 << 30
	for name, c := range map[string]struct {
		initial, explicit int64
		want              int64
	}{
		"small machine":    {initial: initial, want: initial},
		"explicit quota":   {initial: initial, explicit: 1 << 30, want: 1 << 30},
		"explicit default": {initial: initial, explicit: standard, want: standard},
		"earlier release":  {want: standard},
	} {
		synctest.Test(t, func(t *testing.T) {
			ms := newClusterOn(t, 3, func(cfg *Config) {
				cfg.InitialQuota, cfg.Machine.Settings.Quota = c.initial, c.explicit
			})
			check := func(when string) {
				<-time.After(3 * time.Second)
				for _, m := range ms {
					if got := m.View().Settings.Quota; got != c.want {
						t.Errorf("%s, %s: the quota is %d, want %d", name, when, got, c.want)
					}
				}
			}
			check("at first")

			for _, m := range ms {
				m.stop(t)
			}
			for _, m := range ms {
				m.cfg.InitialQuota, m.cfg.Machine.Settings.Quota = initial/2, 0
				m.restart(t)
			}
			check("on smaller machines")
		})
	}
}

func TestTheInitialQuotaArrivesWithTheLeadersOtherSettings(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const quota, ops = 1 << 30, 150
		m := newClusterOn(t, 3, func(c *Config) {
			c.InitialQuota, c.Machine.Settings = 128<<20, machine.Settings{Quota: quota, MaxTxnOps: ops}
		})[0]
		if got := m.View().Settings; got.Quota != quota || got.MaxTxnOps != ops {
			t.Errorf("a ready member has the settings %+v", got)
		}
	})
}
