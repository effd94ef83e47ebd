package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
)

// newOldGroup returns members that have served at the given level. Member 1 is the leader.
func newOldGroup(t *testing.T, level machine.Level, members []membership.Member) *trio {
	for i := range members {
		members[i].Name = fmt.Sprint("m", i+1)
	}
	c := newGroupOf(t, members, func(cfg *StepperConfig) { cfg.Speaks = level })
	c.want(c.put(2, putBody(t, "old")), nil)
	c.ticks(15)
	return c
}

func (c *trio) wantLevel(want machine.Level) {
	c.t.Helper()
	if got := c.views[1].Level; got != want {
		c.t.Fatalf("at %v the level is %d, want %d", c.now, got, want)
	}
}

func TestOldDataReachesTheFloorWithoutADeadMember(t *testing.T) {
	for level := machine.FirstLevel; level < machine.Floor; level++ {
		c := newOldGroup(t, level, numbered(3))
		c.isolate(3)
		c.ticks(15)
		c.speak(nextLevel, 1, 2)
		c.ticks(30)

		c.wantLevel(machine.Floor) // beyond it, the dead member counts
		if v := c.views[2]; !v.History.Known() || v.KV.Rev() != 2 || v.KV.CompactRev() != -1 {
			t.Errorf("from level %d: history ID %q at revision %d, compacted at %d",
				level, v.History, v.KV.Rev(), v.KV.CompactRev())
		}
		c.want(c.put(2, putBody(t, "new")), nil)
	}
}

func TestMembersThatHoldALowLevelKeepServingBesideANewLeader(t *testing.T) {
	const held = machine.Floor - 1
	c := newOldGroup(t, held, numbered(3))
	c.speak(machine.Latest, 1)
	c.ticks(3)
	if leader := c.steps[1].Leader(); leader <= 1 {
		t.Fatalf("the leader is %d", leader)
	}

	read, put := c.nextID(), c.put(1, putBody(t, "k"))
	c.steps[1].Read(read, time.Hour)
	c.ticks(30)
	c.wantLevel(held)
	c.want(c.put(3, putBody(t, "k")), nil)
	c.want(read, errNotYet)
	c.want(put, errNotYet)

	c.speak(machine.Latest, 2, 3)
	c.ticks(3)
	c.want(read, nil)
	c.want(put, nil)
}

func TestLeasesSurviveWhileALearnerHoldsALowLevel(t *testing.T) {
	const held, lease = machine.Floor - 1, 7
	members := numbered(2)
	members[1].IsLearner = true
	c := newOldGroup(t, held, members)
	c.grant(lease, 3)
	c.speak(machine.Latest, 1)
	c.ticks(100)
	c.wantLevel(held)
	if behind := c.steps[1].Behind(); len(behind) != 1 || behind[0] != 2 {
		t.Errorf("the leader waits for %v, want member 2", behind)
	}

	c.speak(machine.Latest, 2)
	c.ticks(3)
	c.wantLevel(machine.Latest)
	if _, ok := c.views[1].Leases.Lookup(lease); !ok {
		t.Error("the lease expired while it could not be renewed")
	}
}

func TestALeaderThatIsCutOffDoesNotOverrideAHold(t *testing.T) {
	const held = machine.Floor - 1
	for cut := range 25 {
		c := newOldGroup(t, held, numbered(3))
		c.isolate(1)
		c.speak(machine.Latest, 1)
		c.ticks(cut)
		c.isolate()
		c.ticks(40)
		c.wantLevel(held)
	}
}
