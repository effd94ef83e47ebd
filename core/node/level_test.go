package node

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/join"
)

// nextLevel is the level of an imagined later release.
const nextLevel = machine.Latest + 1

func withNextRelease(cfg *Config) { cfg.Machine.Speaks = nextLevel }

// speak makes the given members support level, as if they had been upgraded.
func (c *trio) speak(level machine.Level, ids ...uint64) {
	for _, id := range ids {
		c.steps[id].cfg.Speaks = level
	}
}

func (m *member) awaitLevel(t *testing.T, want machine.Level) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := m.poll(ctx, noTimeout, func() bool { return m.View().Level == want }); err != nil {
		t.Fatalf("%s stays at level %d, want %d: %v", m.cfg.Name, m.View().Level, want, err)
	}
}

// A member stops when it sees an unknown command, so an upgraded leader must not accept new
// features until all members are upgraded.
func TestNewFeaturesWaitForLastUpgrade(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 3)
		for i, m := range ms {
			m.stop(t)
			m.cfg.Machine.Speaks = nextLevel
			m.restart(t)
			m.ready(t)
			if i == len(ms)-1 {
				break
			}
			err := m.Allow(t.Context(), "a new thing", nextLevel)
			if !errors.Is(err, machine.ErrMixedReleases) || !strings.Contains(err.Error(), "a new thing") {
				t.Fatalf("with %d of 3 members upgraded: %v", i+1, err)
			}
		}
		for _, m := range ms {
			if err := m.Allow(t.Context(), "a new thing", nextLevel); err != nil {
				t.Errorf("%s, with all members upgraded: %v", m.cfg.Name, err)
			}
			if err := m.Err(); err != nil {
				t.Errorf("%s has stopped: %v", m.cfg.Name, err)
			}
		}
		// Starting an older release on this member's data must fail with a clear error.
		last := ms[2]
		last.awaitLevel(t, nextLevel)
		last.stop(t)
		last.cfg.Machine.Speaks = machine.Latest
		if n, err := Open(t.Context(), last.cfg); !errors.Is(err, machine.ErrNewerCheckpoint) {
			t.Errorf("a release starts on a later release's data: %v, %v", n, err)
		}
	})
}

func TestOneMemberHoldsTheLevelUntilItRestartsWithoutTheHold(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 3)
		holder := ms[0]
		holder.cfg.MaxLevel = machine.Latest
		restart := func(m *member) {
			m.stop(t)
			withNextRelease(&m.cfg)
			m.restart(t)
			m.ready(t)
		}
		for _, m := range ms {
			restart(m)
		}
		for m, want := range map[*member]error{holder: machine.ErrLevelHeld, ms[1]: machine.ErrMixedReleases} {
			if err := m.Allow(t.Context(), "a new thing", nextLevel); !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", m.cfg.Name, err, want)
			}
		}

		holder.cfg.MaxLevel = 0
		restart(holder)
		holder.awaitLevel(t, nextLevel)
	})
}

func TestAllowWithoutLeaderReturnsErrNoLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 3, func(cfg *Config) { cfg.RequestTimeout = 500 * time.Millisecond })
		ms[1].stop(t)
		ms[2].stop(t)
		if err := ms[0].poll(soon(t), noTimeout, func() bool { return ms[0].Leader() == 0 }); err != nil {
			t.Fatal(err)
		}
		if err := ms[0].Allow(t.Context(), "a new thing", nextLevel); !errors.Is(err, ErrNoLeader) {
			t.Errorf("got %v, want %v", err, ErrNoLeader)
		}
	})
}

// A member that has never started must not keep the feature level from rising. If it did, a new
// cluster could not use the latest features until its last host started.
func TestNeverStartedMemberDoesNotHoldLevelBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 2, func(cfg *Config) {
			withNextRelease(cfg)
			cfg.InitialCluster["absent"] = []string{"http://127.0.0.1:1"}
		})
		for _, m := range ms {
			if err := m.Allow(t.Context(), "a new thing", nextLevel); err != nil {
				t.Error(err)
			}
		}
	})
}

// Member 2 runs the previous release and has not published its name. Member 3 never starts.
func TestUnnamedActiveMemberHoldsLevelBack(t *testing.T) {
	for _, tt := range []struct {
		name  string
		mayBe func(c *trio)
	}{
		{"a leader that stood still", func(c *trio) {
			c.now += 1100 * time.Millisecond
			c.steps[1].SetTime(c.now, int64(c.now))
			c.steps[1].Tick()
			c.settle()
		}},
		{"a cut", func(c *trio) {
			c.cut[[2]uint64{1, 2}], c.cut[[2]uint64{2, 1}] = true, true
			for range 14 {
				c.tick()
			}
			clear(c.cut)
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newGroup(t, 3)
			c.speak(nextLevel, 1)
			c.down = func(from, to uint64) bool { return from == 3 || to == 3 }
			delete(c.steps[1].contacts.lastHeard, 3) // forget that member 3 voted
			for range 3 {
				c.tick()
			}
			tt.mayBe(c)
			for range 20 {
				c.tick()
			}
			if got := c.views[2].Level; got != machine.Latest {
				t.Errorf("member 2 has to follow to level %d", got)
			}
			c.speak(nextLevel, 2)
			for range 20 {
				c.tick()
			}
			if got := c.views[2].Level; got != nextLevel {
				t.Errorf("member 3, which never started, holds the cluster at level %d", got)
			}
		})
	}
}

func TestAMemberThatIsTooOldToJoinIsToldSo(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 1, withNextRelease)
		ms[0].awaitLevel(t, nextLevel)
		joiner := newJoiner(t, "late", ms...)
		if _, _, err := ms[0].AddMember(soon(t), []string{joiner.url()}, true); err != nil {
			t.Fatal(err)
		}
		joiner.cfg.Machine.Speaks = machine.Latest
		if n, err := Open(t.Context(), joiner.cfg); !errors.Is(err, join.ErrTooOld) {
			t.Fatalf("got %v, %v; want ErrTooOld", n, err)
		}
	})
}

func TestLateHeartbeatResponseIsIgnored(t *testing.T) {
	c := newTrio(t)
	from, to := uint64(3), uint64(2) // member 2 has never been the leader
	c.steps[to].Receive(from, &Message{kind: msgRaft, level: machine.Latest, Raft: &raftpb.Message{
		Type: raftpb.MessageType_MsgHeartbeatResp.Enum(), From: &from, To: &to,
	}})
	c.settle()
}
