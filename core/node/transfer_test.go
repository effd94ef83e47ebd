package node

import (
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
)

func TestTransferPicksMostUpToDateActiveVoter(t *testing.T) {
	c := newGroupFromSpec(t, "vlvvvv", func(c *StepperConfig) { c.CheckEvery = time.Hour })
	best := func(when string, want uint64) {
		t.Helper()
		for range 20 { // repeat, to try different map iteration orders
			if got := c.steps[1].BestFollower(); got != want {
				t.Fatalf("%s: %d, want %d", when, got, want)
			}
		}
	}
	best("all alike", 3)
	c.hung[3] = true
	c.propose(machine.Noop, nil)
	best("3 lags", 4)
	c.isolate(4)
	c.ticks(11)
	best("and 4 is silent", 5)
}

func TestHungDiskTransferNeedsAdvancingMajority(t *testing.T) {
	nothing := func(*trio) {}
	for name, tc := range map[string]struct {
		cast    string // one letter per member; 'h' is a member whose disk hangs
		atTick5 func(*trio)
		want    int // expected ticks until the transfer; 0 if there must be none
	}{
		"two of three":      {"hvv", nothing, 6},
		"one of three":      {"hhv", nothing, 0},
		"one and a learner": {"hhvl", nothing, 0},
		"two of four":       {"hhvv", nothing, 0},
		"three of five":     {"hhvvv", nothing, 6},
		"after a pause":     {"hvv", func(c *trio) { c.now += time.Second; c.tick() }, 11},
		"the disk is only slow": {"hvv", func(c *trio) {
			c.propose(machine.Noop, nil)
			c.steps[1].Appended(c.queue[1][0])
		}, 11},
	} {
		c := newGroupFromSpec(t, tc.cast, func(c *StepperConfig) { c.CheckEvery = time.Hour })
		for i, state := range tc.cast {
			c.hung[uint64(i+1)] = state == 'h'
		}
		c.propose(machine.Noop, nil)
		c.ticks(5)
		tc.atTick5(c)
		got := 0
		for tick := 1; tick < 30 && got == 0; tick++ {
			c.tick()
			if !c.steps[1].r.AcceptsProposals() {
				got = tick
			}
		}
		if got != tc.want {
			t.Errorf("%s: leadership transfer after %d ticks, want %d", name, got, tc.want)
		}
	}
}

func TestTransferBeforeRemovalIsTriedOncePerTerm(t *testing.T) {
	// With only two voters, the leader cannot be removed without a leadership transfer, so the
	// transfer is tried again.
	for cast, second := range map[string]error{"vvv": nil, "vv": errTransferringLeader, "vvl": errTransferringLeader} {
		t.Run(cast, func(t *testing.T) {
			c := newGroupFromSpec(t, cast)
			c.want(c.remove(2, 1), errTransferringLeader)
			if l := c.steps[1].Leader(); l != 2 {
				t.Fatalf("member %d leads", l)
			}
			c.elect(1)
			c.drop(raftpb.MessageType_MsgTimeoutNow)
			c.want(c.remove(2, 1), errTransferringLeader)
			c.ticks(11)
			c.want(c.remove(2, 1), second)
		})
	}
}

func TestALeaderWithoutASuccessorProposesItsRemovalUnlessOneVoterStays(t *testing.T) {
	for cast, want := range map[string]error{"vvv": errNotYet, "vv": errTransferringLeader} {
		c := newGroupFromSpec(t, cast)
		c.isolate(1)
		c.ticks(9)
		c.want(c.remove(1, 1), want)
	}
}
