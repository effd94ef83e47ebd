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

// withFirstRelease simulates release 0.1.0 by limiting the feature level.
func withFirstRelease(cfg *Config) { cfg.Machine.Speaks = machine.FirstLevel }

// onlyMemberSpeaks limits the feature level of one member of a group.
func onlyMemberSpeaks(id uint64, level machine.Level) func(*StepperConfig) {
	return func(cfg *StepperConfig) {
		if cfg.ID == id {
			cfg.Speaks = level
		}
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
		ms := newClusterOn(t, 3, withFirstRelease)
		for i, m := range ms {
			m.stop(t)
			m.cfg.Machine.Speaks = machine.Latest
			m.restart(t)
			m.ready(t)
			if i == len(ms)-1 {
				break
			}
			err := m.Allow(t.Context(), "a new thing", machine.Latest)
			if !errors.Is(err, machine.ErrMixedReleases) || !strings.Contains(err.Error(), "a new thing") {
				t.Fatalf("with %d of 3 members upgraded: %v", i+1, err)
			}
		}
		for _, m := range ms {
			if err := m.Allow(t.Context(), "a new thing", machine.Latest); err != nil {
				t.Errorf("%s, with all members upgraded: %v", m.cfg.Name, err)
			}
			if err := m.Err(); err != nil {
				t.Errorf("%s has stopped: %v", m.cfg.Name, err)
			}
		}
		// Starting an older release on this member's data must fail with a clear error.
		last := ms[2]
		last.awaitLevel(t, machine.Latest)
		last.stop(t)
		withFirstRelease(&last.cfg)
		if n, err := Open(t.Context(), last.cfg); !errors.Is(err, machine.ErrNewerCheckpoint) {
			t.Errorf("the first release starts on a later release's data: %v, %v", n, err)
		}
	})
}

func TestAllowWithoutLeaderReturnsErrNoLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 3, func(cfg *Config) {
			withFirstRelease(cfg)
			cfg.RequestTimeout = 500 * time.Millisecond
		})
		ms[1].stop(t)
		ms[2].stop(t)
		if err := ms[0].poll(soon(t), noTimeout, func() bool { return ms[0].Leader() == 0 }); err != nil {
			t.Fatal(err)
		}
		if err := ms[0].Allow(t.Context(), "a new thing", machine.Latest); !errors.Is(err, ErrNoLeader) {
			t.Errorf("got %v, want %v", err, ErrNoLeader)
		}
	})
}

// A member that has never started must not keep the feature level from rising. If it did, a new
// cluster with authentication could not serve until its last host started.
func TestNeverStartedMemberDoesNotHoldLevelBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newClusterOn(t, 2, func(cfg *Config) { cfg.InitialCluster["absent"] = []string{"http://127.0.0.1:1"} })
		for _, m := range ms {
			if err := m.Allow(t.Context(), "a new thing", machine.Latest); err != nil {
				t.Error(err)
			}
		}
	})
}

// Member 2 runs release 0.1.0 and has not published its name. Member 3 never starts.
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
			c := newGroup(t, 3, onlyMemberSpeaks(2, machine.FirstLevel))
			c.down = func(from, to uint64) bool { return from == 3 || to == 3 }
			delete(c.steps[1].contacts.lastHeard, 3) // forget that member 3 voted
			for range 3 {
				c.tick()
			}
			tt.mayBe(c)
			for range 20 {
				c.tick()
			}
			if got := c.views[2].Level; got != machine.FirstLevel {
				t.Errorf("member 2 has to follow to level %d", got)
			}
			c.steps[2].cfg.Speaks = machine.Latest // upgrade member 2
			for range 20 {
				c.tick()
			}
			if got := c.views[2].Level; got != machine.Latest {
				t.Errorf("member 3, which never started, holds the cluster at level %d", got)
			}
		})
	}
}

func TestAMemberThatIsTooOldToJoinIsToldSo(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 1)
		ms[0].awaitLevel(t, machine.Latest)
		joiner := newJoiner(t, "late", ms...)
		if _, _, err := ms[0].AddMember(soon(t), []string{joiner.url()}, true); err != nil {
			t.Fatal(err)
		}
		withFirstRelease(&joiner.cfg)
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
