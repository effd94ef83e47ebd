package node

import (
	"cmp"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
)

// The succession type elects a new leader without raft's random delay.
//
// A voter gives up its leader when the leader's connections are gone, or after one election timeout of
// silence. Neither proves a death, so the voter only starts a pre-vote, and answers those of others.
// Nothing changes unless a majority has given up, and the leader's next message ends the attempt. No
// guarantee rests on the time for which a follower refuses votes.
//
// An order replaces the delay: for successionTicks, such a voter supports only the best candidate that
// it knows. If that elects nobody, raft's own timer takes over.
type succession struct {
	*base
	drain func() // brings the role and the term up to date; see Stepper.drain

	followed uint64 // the last leader that this member has followed, or 0 if it has led since
	silent   int    // ticks since the last message of that leader

	ticksLeft int // for which best counts
	best      candidate
}

const successionTicks = 3

// A candidate is a member that asks for votes, with the end of its log.
type candidate struct{ logTerm, index, id uint64 }

func candidateOf(request *raftpb.Message) candidate {
	return candidate{request.GetLogTerm(), request.GetIndex(), request.GetFrom()}
}

// beats prefers the longer log, because only such a candidate is sure of every vote, and then the lower
// ID.
func (c candidate) beats(o candidate) bool {
	return cmp.Or(cmp.Compare(c.logTerm, o.logTerm), cmp.Compare(c.index, o.index), cmp.Compare(o.id, c.id)) > 0
}

// hasFastFailover reports whether the cluster settles the writes that an election loses. Without that,
// quicker elections would give more of them an unknown outcome.
func (b *base) hasFastFailover() bool { return b.cfg.View().Level >= machine.FailoverSince }

// Gone reports that a peer has closed its connections, and accepts no new one.
func (s *Stepper) Gone(id uint64) {
	if c := &s.succession; c.isRanking() && c.best.id == id {
		c.stand()
	} else {
		c.giveUp(id, "its connections are closed")
	}
}

// AwaitsSuccessor reports whether this member has lost its leader so recently that the leader may return,
// or another may be about to win. Clients should wait for that, and not be sent to other members.
func (s *Stepper) AwaitsSuccessor() bool {
	c := &s.succession
	return s.leader == 0 && c.followed != 0 && c.silent <= s.r.ElectionTicks()+successionTicks
}

// noteRole must follow each change of the leader, the term or the role.
func (c *succession) noteRole() {
	switch {
	case c.role == raft.StateLeader:
		c.followed, c.ticksLeft = 0, 0
	case c.leader != 0:
		c.followed, c.silent, c.ticksLeft = c.leader, 0, 0
	}
}

// tick reports whether raft's clock advances too. The first tick after a message may follow it at once,
// so only the later ones count towards the timeout.
func (c *succession) tick() bool {
	c.ticksLeft = max(c.ticksLeft-1, 0)
	c.silent++
	if c.role != raft.StateFollower || c.leader == 0 || !c.hasFastFailover() {
		return true
	}
	if c.silent > c.r.ElectionTicks() {
		c.giveUp(c.leader, "it is silent")
	}
	return c.silent > 1
}

// giveUp starts a pre-vote if this member is a voter that follows the given leader.
func (c *succession) giveUp(leader uint64, reason string) {
	c.drain()
	if c.role != raft.StateFollower || c.leader != leader || !c.hasFastFailover() ||
		!slices.Contains(c.r.Voters(), c.cfg.ID) {
		return
	}

	c.cfg.Logger.Info("giving up the leader", "leader", formatID(leader), "because", reason)
	c.r.ForgetLeader()
	c.stand()
}

// stand begins the ranking, with this member as the first candidate.
func (c *succession) stand() {
	c.ticksLeft, c.best = successionTicks, candidate{}
	c.campaign()
}

func (c *succession) campaign() {
	_ = c.r.Campaign() // raft only logs why it cannot
	c.drain()
}

// noteSent learns the end of this member's log from its request. Only raft knows that while writes
// are in flight.
func (c *succession) noteSent(m *raftpb.Message) {
	if m.GetType() == raftpb.MessageType_MsgPreVote && c.best.id == 0 {
		c.best = candidateOf(m)
	}
}

// admits sees each raft message before raft does. It returns false if the message would advance a
// candidate that is not the best one.
func (c *succession) admits(m *raftpb.Message) bool {
	switch m.GetType() {
	case raftpb.MessageType_MsgApp, raftpb.MessageType_MsgHeartbeat, raftpb.MessageType_MsgSnap:
		if m.GetFrom() == c.followed && m.GetTerm() >= c.term {
			c.silent = 0
		}
	case raftpb.MessageType_MsgPreVote:
		return !c.isRanking() || c.rank(m, raft.StatePreCandidate)
	case raftpb.MessageType_MsgPreVoteResp:
		return !c.isRanking() || m.GetReject() || c.best.id == c.cfg.ID
	case raftpb.MessageType_MsgVote:
		if c.isRanking() && m.GetTerm() == c.term {
			c.rank(m, raft.StateCandidate)
		}
	}
	return true
}

// isRanking reports whether this member supports only the best candidate.
func (c *succession) isRanking() bool {
	if c.ticksLeft > 0 {
		c.drain()
	}
	return c.ticksLeft > 0
}

// rank reports whether a request comes from the best candidate. If this member is better and has got as
// far, it campaigns again. A rival in the pre-vote may have ignored the first request while it still had
// a leader, and a rival in the vote may have split it.
func (c *succession) rank(request *raftpb.Message, stage raft.StateType) bool {
	if sender := candidateOf(request); !c.best.beats(sender) {
		c.best = sender
		return true
	}
	if c.best.id == c.cfg.ID && c.role == stage {
		c.campaign()
	}
	return false
}
