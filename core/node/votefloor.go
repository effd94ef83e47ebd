package node

import (
	"math"

	"go.etcd.io/raft/v3/raftpb"
)

// A member whose disk was reverted could help to elect a leader that lacks entries which the member once
// acknowledged. A starting member therefore asks its peers what they have applied, and supports no
// candidate with a shorter log. With intact disks, such a candidate could not win anyway.

// learnVoteFloor sets n.voteFloor in the background. Until then, this member supports no candidate.
func (n *Node) learnVoteFloor() {
	if n.bootstrapping || n.restored || n.onlyVoter {
		return
	}
	var urls []string
	for id, at := range n.Peers() {
		if id != n.Member.ID {
			urls = append(urls, at...)
		}
	}

	n.voteFloor.Store(math.MaxUint64)
	n.wg.Go(func() {
		var floor uint64
		for _, info := range n.describeMembers(n.ctx, urls) {
			if info.ClusterID == n.Member.ClusterID && !n.hasOtherHistory(info) {
				floor = max(floor, info.Index)
			}
		}
		n.voteFloor.Store(floor)
	})
}

// isBelowVoteFloor reports whether m would advance the campaign of a member whose log is too short.
func (n *Node) isBelowVoteFloor(s *Stepper, m *raftpb.Message) bool {
	switch m.GetType() {
	case raftpb.MessageType_MsgPreVote, raftpb.MessageType_MsgVote:
		return m.GetIndex() < n.voteFloor.Load()
	case raftpb.MessageType_MsgPreVoteResp:
		return !m.GetReject() && s.r.LastIndex() < n.voteFloor.Load()
	default:
		return false
	}
}
