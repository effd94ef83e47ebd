package node

import "sync/atomic"

// A ReadState says whether linearizable reads through a member succeed. It is empty if unknown.
type ReadState string

// The known states. Members send them to each other and to clients.
const (
	Serving    ReadState = "serving"
	CatchingUp ReadState = "catching_up"
	NotServing ReadState = "not_serving" // reads fail, and the member makes no progress
)

// A readMonitor holds what a member's ReadState is derived from. The state costs no reads of its
// own, because publishSelf and watchQuorum run read barriers even on an idle member.
type readMonitor struct {
	failedAt  atomic.Pointer[raftPosition] // where the last barrier began; nil if it succeeded
	receiving atomic.Int32                 // snapshots that are arriving
}

// A raftPosition changes whenever a member makes progress, or there is an election.
type raftPosition struct{ leader, term, applied uint64 }

func (n *Node) raftPosition() raftPosition {
	return raftPosition{n.Leader(), n.Term(), n.View().Index}
}

// recordBarrier records the outcome of a read barrier. Only the loop may call it.
func (n *Node) recordBarrier(b *barrier) {
	// A member that had applied more than the leader has committed holds other data. That happens
	// if the majority was reverted to an earlier state.
	if b.err != nil || b.position.applied > n.Step.reads.highest {
		n.readMonitor.failedAt.Store(&b.position)
	} else {
		n.readMonitor.failedAt.Store(nil)
	}
}

func (n *Node) readState() ReadState {
	switch failedAt := n.readMonitor.failedAt.Load(); {
	case n.solo.Load():
		return Serving
	case n.readMonitor.receiving.Load() > 0 || n.Step.restoring.Load() > 0:
		return CatchingUp
	case n.Leader() == 0:
		return ""
	case failedAt != nil && *failedAt == n.raftPosition():
		return NotServing
	case !n.Step.CaughtUp():
		return CatchingUp
	case failedAt != nil:
		return ""
	}
	return Serving
}
