package node

import (
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
)

func TestTheLongestLogSucceedsAGoneLeaderWithoutATick(t *testing.T) {
	for _, order := range [][]uint64{{2, 3}, {3, 2}} {
		for longer, want := range map[uint64]uint64{0: 2, 2: 2, 3: 3} {
			c := raisedTrio(t)
			if longer != 0 {
				c.isolate(5 - longer)
				c.propose(machine.Noop, nil)
			}

			c.isolate(1)
			for _, id := range order {
				c.steps[id].Gone(1)
				c.settle()
			}
			if got := c.steps[2].Leader(); got != want {
				t.Errorf("order %v, longer log on %d: member %d leads, want %d", order, longer, got, want)
			}
		}
	}
}

func TestASplitVoteIsRepeatedWithoutATick(t *testing.T) {
	c := newGroup(t, 5)
	c.ticks(2)
	c.isolate(1, 2, 3, 4, 5)
	for id := range uint64(4) {
		c.steps[id+2].Gone(1)
	}
	c.settle()

	// Members 2 and 3 both win the pre-vote, and each gets one vote besides its own.
	for candidate, voter := range map[uint64]uint64{2: 4, 3: 5} {
		for _, from := range []uint64{4, 5} {
			granted := &raftpb.Message{
				Type: raftpb.MessageType_MsgPreVoteResp.Enum(), From: &from, To: &candidate,
				Term: new(c.steps[candidate].Term() + 1),
			}
			c.steps[candidate].Receive(from, &Message{kind: msgRaft, Raft: granted})
		}
		c.cut[[2]uint64{candidate, 9 - voter}] = true
	}
	c.isolate(1)
	c.hop()
	c.cut = nil
	c.settle()

	if role := c.steps[2].Role(); role != raft.StateLeader {
		t.Errorf("member 2 is a %v", role)
	}
}

func TestTheNextCandidateSucceedsIfTheBestIsGoneToo(t *testing.T) {
	c := newGroup(t, 5)
	c.ticks(2)
	c.lose = func(from uint64, e Envelope) bool { return from == 1 || e.To <= 2 }
	for _, id := range []uint64{3, 4, 5, 2} {
		c.steps[id].Gone(1)
	}
	c.settle()

	c.isolate(1, 2)
	for id := range uint64(3) {
		c.steps[id+3].Gone(2)
		c.settle()
	}
	if got := c.steps[5].Leader(); got != 3 {
		t.Errorf("member %d leads", got)
	}
}

func TestAMinorityThatGivesUpDeposesNobody(t *testing.T) {
	c := raisedTrio(t)
	term := c.steps[1].Term()
	for range 30 {
		c.steps[2].Gone(1)
		c.settle()
		if !c.steps[2].AwaitsSuccessor() {
			t.Fatal("member 2 would send its clients away")
		}
		c.tick()
	}
	if s := c.steps[2]; s.Leader() != 1 || s.Term() != term {
		t.Errorf("member 2 follows %d in term %d", s.Leader(), s.Term())
	}
}

func TestASilentLeaderIsGivenUpAfterOneWholeTimeout(t *testing.T) {
	c := raisedTrio(t)
	c.isolate(1, 3)
	c.ticks(10)
	if l := c.steps[2].Leader(); l != 1 {
		t.Fatalf("within the timeout, member 2 follows %d", l)
	}
	c.tick()
	if s := c.steps[2]; s.Leader() != 0 || !s.AwaitsSuccessor() {
		t.Fatalf("after the timeout, member 2 follows %d", s.Leader())
	}
	c.ticks(successionTicks)
	if c.steps[2].AwaitsSuccessor() {
		t.Error("member 2 keeps its clients without a quorum")
	}
}
