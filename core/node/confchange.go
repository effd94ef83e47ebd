package node

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/internal/simbug"
)

// Refusals of a membership change. Nothing was proposed.
var (
	ErrChangeUnderWay   = errors.New("another change of the members is under way; try again when it is done")
	ErrNotEnoughStarted = errors.New("too few members would be started; start the ones that were added, or remove one that is down first")
	ErrUnhealthy        = errors.New("too few members have been connected for long enough; wait, or bring the missing ones back")
	ErrLearnerNotReady  = errors.New("the learner lags too far behind the leader to be promoted, or is not heard; wait until it has caught up, or bring it back")

	// errLeaderMoves: the leader was asked to remove itself and hands its
	// leadership over first, so that the cluster is not without one for an
	// election time-out. The next leader will take the change.
	errLeaderMoves = errors.New("the leader hands its leadership over before it is removed")
)

// learnerReadyPercent is how much of the leader's log a learner must have.
const learnerReadyPercent = 90

// changes is the leader's side of membership changes. raft allows one at a
// time; a second is refused here rather than silently turned into an empty entry.
type changes struct {
	*base
	contacts  *contacts
	proposals *proposals
	handover  *handover

	underWay   bool   // one was proposed here and is not applied:
	member, id uint64 // this command,
	index      uint64 // which stands there in the log, 0: not yet
	// waiting came to a leader that has not applied yet what was committed when
	// it came: the rules must not be held against members of the past. At its
	// term's beginning that is all that came before.
	waiting *changeRequest
	asked   map[uint64][]uint64 // the latest requests of each other member: a copy is no request
	// sharedUntil is what was committed when the members last changed: up to here
	// a member that is gone may have answered.
	sharedUntil uint64
	restored    uint64 // index of the last checkpoint that raft took
}

// changeRequest is a change that a caller of ours (from 0) or another member asks for.
type changeRequest struct {
	from    uint64
	seq     uint64 // what a refusal goes by
	context []byte // machine.ConfChangeContext's
	lax     bool   // whoever was asked takes changes that could cost the quorum
	// deadline is when a caller of ours stops waiting.
	deadline time.Duration
	after    uint64 // what has to be applied before it is decided
}

// ChangeMembers asks for a membership change, encoded as machine.ConfChangeContext
// does, whose command has this id. Its outcome is the machine's result for id; a
// refusal comes as a Completion until the deadline, when its caller stops waiting.
// Like any request it is sent to the leader once.
func (s *Stepper) ChangeMembers(id uint64, deadline time.Duration, context []byte) {
	s.changes.request(id, deadline, context)
}

// request takes a local caller's change, or forwards it to the leader.
func (ch *changes) request(id uint64, deadline time.Duration, context []byte) {
	switch {
	case ch.role == raft.StateLeader:
		ch.take(changeRequest{seq: id, context: context, lax: ch.cfg.NoStrictReconfig, deadline: deadline})
	case ch.leader != 0:
		kind := msgChange
		if ch.cfg.NoStrictReconfig && ch.cfg.View().Level >= laxChangeSince {
			kind = msgLaxChange
		}
		ch.proposals.track(&Batch{IDs: []uint64{id}, deadline: deadline, seq: id}, ch.leader)
		ch.send(ch.leader, &Message{kind: kind, content: &content{seq: id, batch: context}})
	default:
		ch.done(Completion{ID: id, Err: ErrNoLeader})
	}
}

// laxChangeSince is the level at which all members know msgLaxChange.
const laxChangeSince machine.Level = 2

// receive takes another member's request, unless it is a copy of one.
func (ch *changes) receive(from uint64, m *Message) {
	if simbug.On(simbug.ChangeTwice) {
		clear(ch.asked)
	}
	if slices.Contains(ch.asked[from], m.seq) {
		return
	}
	if ch.asked == nil {
		ch.asked = map[uint64][]uint64{}
	}
	asked := append(ch.asked[from], m.seq)
	ch.asked[from] = asked[max(0, len(asked)-maxAskedChanges):]
	lax := m.kind == msgLaxChange || ch.cfg.NoStrictReconfig && ch.cfg.View().Level < laxChangeSince // else it could not say so
	ch.take(changeRequest{from: from, seq: m.seq, context: m.batch, lax: lax})
}

// maxAskedChanges is how many requests of a member are remembered.
const maxAskedChanges = 16

// take is the leader's answer to a request. What it accepts is answered
// by the asking member itself, when it has applied it.
func (ch *changes) take(r changeRequest) {
	if err := ch.try(r); err != nil {
		ch.refuse(r, err)
	}
}

func (ch *changes) refuse(r changeRequest, err error) {
	if r.from == 0 {
		ch.done(Completion{ID: r.seq, Err: err})
		return
	}
	ch.send(r.from, &Message{kind: msgForwardReply, content: &content{seq: r.seq, code: refusalOf(err)}})
}

func (ch *changes) try(r changeRequest) error {
	if ch.role != raft.StateLeader {
		return ErrNoLeader
	}
	c, err := machine.ParseChangeCommand(r.context)
	if err != nil {
		return err
	}
	if r.from != 0 && c.Member != r.from {
		return fmt.Errorf("%w: a change in another member's name", errBadMessage)
	}
	// What is committed will be applied here, too. It may be applied elsewhere
	// already, and the next change be asked for: the followers alone can commit
	// while this member's disk takes its time.
	committed := ch.r.Committed()
	busy := ch.underWay && (ch.index == 0 || ch.index > committed) || ch.waiting != nil
	if simbug.On(simbug.SecondChange) {
		busy = false
	}
	if busy {
		return ErrChangeUnderWay
	}
	if r.after == 0 {
		r.after = committed
	}
	if !ch.canChange(r.after) {
		ch.waiting = &r
		return nil
	}
	if err := ch.mayChange(c.Change, r.lax); err != nil {
		return err
	}
	if ch.handover.movesFirst(c.Change) {
		return errLeaderMoves
	}
	machine.StampTime(c.Bytes, ch.wall)
	cc, err := c.ConfChange()
	if err != nil {
		return err
	}
	if ch.r.ProposeConfChange(cc) != nil {
		return ErrNoLeader // raft is handing leadership over
	}
	ch.underWay, ch.index, ch.member, ch.id = true, 0, c.Member, c.ID
	if simbug.On(simbug.ChangeAtProposal) {
		ch.r.ApplyConfChange(cc)
	}
	if simbug.On(simbug.ChangeToldRefused) {
		return ErrUnhealthy
	}
	if simbug.On(simbug.ChangeAckEarly) && r.from == 0 {
		ch.done(Completion{ID: c.ID})
	}
	if r.from == 0 {
		ch.proposals.track(&Batch{IDs: []uint64{c.ID}, deadline: r.deadline}, 0)
	}
	return nil
}

// canChange: raft turns a change into nothing until the leader has applied the
// one before and all that came before its term.
func (ch *changes) canChange(after uint64) bool {
	if simbug.On(simbug.SecondChange) {
		return true
	}
	if simbug.On(simbug.ChangeBeforeTerm) && !ch.underWay {
		return true
	}
	return ch.established && !ch.underWay && ch.r.AppliedIndex() >= after && ch.r.TermAt(ch.r.AppliedIndex()) == ch.term
}

// resume takes up the request that waited for this leader to begin.
func (ch *changes) resume() {
	if r := ch.waiting; r != nil && ch.canChange(r.after) {
		ch.waiting = nil
		ch.take(*r)
	}
}

// demote forgets the change under way and refuses the one that waited. A change in the log may still be
// applied; the member that asked for it learns that from its own log.
func (ch *changes) demote() {
	if ch.waiting != nil {
		ch.refuse(*ch.waiting, ErrNoLeader)
	}
	ch.underWay, ch.waiting = false, nil
}

// settle notes that a member's change was applied.
func (ch *changes) settle(member, id uint64) {
	if ch.member == member && ch.id == id {
		ch.underWay = false
	}
}

// tellRaft passes on the changes that the machine has made.
func (ch *changes) tellRaft(d ApplyDone) {
	if len(d.ConfChanges) == 0 {
		return
	}
	if !ch.isPast(d.Task) {
		for _, cc := range d.ConfChanges {
			if simbug.On(simbug.KeepsVote) && cc.GetChanges()[0].GetType() == raftpb.ConfChangeType_ConfChangeRemoveNode {
				continue
			}
			ch.r.ApplyConfChange(cc)
		}
	}
	if simbug.On(simbug.SoloEarly) {
		return
	}
	ch.sharedUntil = ch.r.Committed()
}

// noteAppended finds the change under way among what goes into the log.
func (ch *changes) noteAppended(ents []*raftpb.Entry) {
	if !ch.underWay || ch.index != 0 {
		return
	}
	for _, e := range ents {
		if e.GetType() == raftpb.EntryType_EntryNormal {
			continue
		}
		if member, id, ok := entryID(e); ok && member == ch.member && id == ch.id {
			ch.index = e.GetIndex()
		}
	}
}

// isPast reports whether a task began before the last checkpoint was taken. raft
// goes by the members in that since, and changes from before it would be made a
// second time: a voter be a learner again, one that was removed come back.
func (ch *changes) isPast(t *replica.ApplyTask) bool {
	n := len(t.Entries)
	if simbug.On(simbug.ChangeFromPast) {
		return false
	}
	return n > 0 && t.Entries[n-1].GetIndex() <= ch.restored
}

// mayChange holds a change against etcd's strict rules, unless lax: no change may take
// the quorum away from those who are up. What may never be is the machine's to
// refuse, on every member alike.
func (ch *changes) mayChange(c membership.Change, lax bool) error {
	set, err := membership.NewSet(ch.cfg.View().Members, nil)
	if err != nil {
		return err
	}
	if m, known := set.Lookup(c.Member.ID); c.Op == membership.Promote && (m.IsLearner || !known) {
		if err := ch.learnerReady(c.Member.ID); err != nil {
			return err
		}
	}
	if lax {
		return nil
	}
	voters, connected := ch.contacts.connectedVoters(set)
	switch c.Op {
	case membership.AddVoter, membership.AddLearner:
		if c.Op == membership.AddVoter && !set.ReadyToAdd() {
			return ErrNotEnoughStarted
		}
		// The new member counts as one that is down.
		if voters > 1 && connected < (voters+1)/2+1 {
			return ErrUnhealthy
		}
	case membership.Promote:
		if !set.ReadyToPromote() {
			return ErrNotEnoughStarted
		}
	case membership.Remove:
		m, _ := set.Lookup(c.Member.ID)
		switch {
		case m.IsLearner:
		case !set.ReadyToRemove(c.Member.ID):
			return ErrNotEnoughStarted
		case !ch.contacts.inContact(c.Member.ID): // down: no part of the active quorum, if this one is of it
			if ch.contacts.inTouch(set) <= voters/2 {
				return ErrUnhealthy
			}
		case connected-1 < 1+(voters-1)/2:
			return ErrUnhealthy
		}
	}
	return nil
}

func (ch *changes) learnerReady(id uint64) error {
	if simbug.On(simbug.PromoteUnready) {
		return nil
	}
	progress := ch.r.Status().Progress
	p, ok := progress[id]
	if !ok {
		return fmt.Errorf("%w: %s", membership.ErrIDNotFound, formatID(id))
	}
	// One that is not there would make the quorum larger and not help to reach it.
	if p.Match*100 < progress[ch.cfg.ID].Match*learnerReadyPercent || !ch.contacts.inContact(id) {
		return ErrLearnerNotReady
	}
	return nil
}

// entryID gives member and id of an entry's first command, a configuration
// change's too.
func entryID(e *raftpb.Entry) (member, id uint64, ok bool) {
	if e.GetType() == raftpb.EntryType_EntryNormal {
		return machine.FirstID(e.GetData())
	}
	cc, err := decodeConfChange(e)
	if err != nil || len(cc.GetContext()) == 0 {
		return 0, 0, false
	}
	c, err := machine.ParseCommand(cc.GetContext())
	return c.Member, c.ID, err == nil
}

// NeedsConfirmation reports whether who asked for a change, and finds it applied, is to
// take another command (a Noop) through the log before saying so: with that entry a
// majority has on its disks that the change is committed. They could forget so in a
// power cut, and if the leader was lost in the same moment count on who was removed, or
// not on who was promoted, for ever (raft goes by applied changes; so does etcd). An
// addition is not confirmed: that may take the vote of one that has yet to come up,
// and nobody relies on it before.
func NeedsConfirmation(c membership.Change) bool {
	if simbug.On(simbug.ChangeUnconfirmed) {
		return false
	}
	return c.Op != membership.AddVoter && c.Op != membership.AddLearner
}
