package node

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/simbug"
)

// Among two or three voters, the leader and one follower are a quorum. A follower's read or renewal
// therefore names the follower's term, and the leader of that term answers without a round of
// heartbeats. That takes two messages instead of six.
//
// The follower reads its term after the client's request has arrived, and the leader checks its own
// later still. A vote leaves a member only once its term is on disk, so neither had voted in a
// later term when the client sent the request. Every later leader needs one of their votes, and so
// was elected after that moment. Raft's round accepts the same evidence. It uses no clock, so early
// elections do not affect it. It follows that:
//
//   - The leader's commit index covers every write that was acknowledged before the read began,
//     provided that the leader has committed an entry of its term.
//   - The lease lasts for its TTL from when the client sent the renewal. This leader restarts the
//     TTL now, and a later leader restarts it after its election.
//
// All other cases take the round: the leader's own requests, those of a member that is no voter in
// the leader's view, more than three voters, a change of members and a leadership transfer. The
// follower's view of the members does not matter, because it reports only its term.

// vouchingTerm returns the term that a follower's read or renewal names, or 0 if it names none.
//
// A member whose disk was reverted may have forgotten a vote. It therefore names no term until a
// round has confirmed a leader since its start. That round also exposes lost entries; see
// replica.Replica.HasLostEntries.
func (s *Stepper) vouchingTerm() uint64 {
	if !s.caughtUp.Load() || s.cfg.View().Level < machine.PairSince {
		return 0
	}
	return s.r.Term()
}

// vouchForRead adds the term to m if it is this member's own read request. Raft also relays those
// of other members. The term goes into LogTerm, which raft ignores in such a request.
func (s *Stepper) vouchForRead(m *raftpb.Message) {
	if m.GetType() != raftpb.MessageType_MsgReadIndex || m.GetFrom() != s.cfg.ID {
		return
	}
	if term := s.vouchingTerm(); term != 0 {
		m.LogTerm = new(term)
	}
}

// answerVouchedRead answers m if it is a read request that needs no round, and reports whether it was.
func (s *Stepper) answerVouchedRead(from uint64, m *raftpb.Message) bool {
	isOwnRead := m.GetType() == raftpb.MessageType_MsgReadIndex && m.GetFrom() == from
	if !isOwnRead || !s.isConfirmedBy(from, m.GetLogTerm()) {
		return false
	}

	s.send(from, &Message{kind: msgRaft, Raft: &raftpb.Message{
		Type: raftpb.MessageType_MsgReadIndexResp.Enum(), From: &s.cfg.ID, To: m.From, Term: m.LogTerm,
		Index: new(s.r.Committed()), Entries: m.GetEntries(),
	}})
	return true
}

// isVouchedRenewal reports whether the renewal m needs no read barrier. The leader must also have
// applied all that is committed, because a follower may have acknowledged the lease's revocation.
func (s *Stepper) isVouchedRenewal(from uint64, m *Message) bool {
	return s.isConfirmedBy(from, m.term) && s.r.AppliedIndex() >= s.r.Committed()
}

// isConfirmedBy reports whether a request that names the given term confirms this leader.
func (s *Stepper) isConfirmedBy(from, term uint64) bool {
	// AcceptsProposals asks raft itself, whereas s.role lags until the next drain.
	leads := term == s.term && s.established && !s.cannotServe() && s.r.AcceptsProposals()
	if simbug.On(simbug.PairDeposed) {
		leads = term != 0 && term == s.proposals.ledTerm
	}
	return leads && s.formsQuorumWith(from)
}

// formsQuorumWith reports whether this leader and the given member are a quorum. An established
// leader has applied the changes of earlier terms, so only its own can be pending.
func (s *Stepper) formsQuorumWith(id uint64) bool {
	if simbug.On(simbug.PairWhileChanging) && s.changes.pending {
		return true
	}
	if s.changes.pending {
		return false
	}

	conf := s.cfg.View().ConfState
	voters := conf.GetVoters()
	few := len(voters) <= 3 && len(conf.GetVotersOutgoing()) == 0
	if simbug.On(simbug.PairOfFive) {
		few = true
	}
	return few && slices.Contains(voters, id) && slices.Contains(voters, s.cfg.ID)
}
