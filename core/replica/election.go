package replica

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// maxDoublings limits how often the timeout of a candidate doubles.
const maxDoublings = 3

// An electionTimer lets an election outlast the writing of its votes. It stands still while this member
// writes a vote. Other voters may have slower disks, so a candidate's timeout also doubles with each
// election that it has lost in a row.
type electionTimer struct {
	unwritten   int // votes that wait for an append task
	candidacies int // since there was a leader
	ticks       int
}

// tick reports whether raft's clock advances.
func (e *electionTimer) tick(state raft.SoftState) bool {
	switch {
	case state.Lead != raft.None:
		return true
	case e.unwritten > 0:
		return false
	case state.RaftState != raft.StateCandidate:
		return true
	}
	e.ticks++
	return e.ticks%(1<<min(e.candidacies-1, maxDoublings)) == 0
}

// noteState must be called with each new state.
func (e *electionTimer) noteState(state raft.SoftState) {
	if state.Lead != raft.None {
		e.candidacies = 0
	} else if state.RaftState == raft.StateCandidate {
		e.candidacies++
	}
}

// votes returns the number of votes that are cast once t is durable.
func (t *AppendTask) votes() (n int) {
	for _, m := range t.responses {
		if m.GetType() == raftpb.MessageType_MsgVoteResp && !m.GetReject() {
			n++
		}
	}
	return n
}
