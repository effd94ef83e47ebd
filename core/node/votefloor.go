package node

import (
	"context"
	"math"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/internal/base/simbug"
)

// A member whose disk was reverted could help to elect a leader that lacks entries which the member once
// acknowledged. A starting member therefore asks its peers what they have applied, and supports no
// candidate with a shorter log. With intact disks, such a candidate could not win anyway.

// unknownVoteFloor makes a member support no candidate.
const unknownVoteFloor = math.MaxUint64

// NeedsVoteFloor reports whether the member starts with an unknown vote floor. Its driver must then
// pass the result of FetchVoteFloor to Stepper.SetVoteFloor.
func (m *Member) NeedsVoteFloor() bool { return !m.bootstrapping && !m.restored && !m.onlyVoter }

// FetchVoteFloor returns the highest index that a reachable peer has applied. It is safe for concurrent use.
func (m *Member) FetchVoteFloor(ctx context.Context, cfg *Config) uint64 {
	var urls []string
	for id, at := range m.Peers() {
		if id != m.ID {
			urls = append(urls, at...)
		}
	}

	var floor uint64
	for _, info := range cfg.describeMembers(ctx, urls) {
		if info.ClusterID == m.ClusterID && !m.hasOtherHistory(info) {
			floor = max(floor, info.Index)
		}
	}
	return floor
}

// learnVoteFloor fetches the vote floor and passes it to the loop.
func (n *Node) learnVoteFloor() {
	floor := n.FetchVoteFloor(n.ctx, &n.cfg)
	n.inbox.post(event{call: func(s *Stepper) { s.SetVoteFloor(floor) }})
}

// SetVoteFloor makes the member support only candidates whose log reaches index.
func (s *Stepper) SetVoteFloor(index uint64) { s.voteFloor = index }

// isBelowVoteFloor reports whether m would advance the campaign of a member whose log is too short.
func (s *Stepper) isBelowVoteFloor(m *raftpb.Message) bool {
	if simbug.On(simbug.NoVoteFloor) {
		return false
	}

	switch m.GetType() {
	case raftpb.MessageType_MsgPreVote, raftpb.MessageType_MsgVote:
		return m.GetIndex() < s.voteFloor
	case raftpb.MessageType_MsgPreVoteResp:
		return !m.GetReject() && s.r.LastIndex() < s.voteFloor
	default:
		return false
	}
}
