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
	"github.com/musterhq/muster/internal/base/simbug"
)

// Errors that reject a membership change before it is proposed.
var (
	ErrChangeInProgress = errors.New("another membership change is under way; try again when it is done")
	ErrNotEnoughStarted = errors.New("the change would leave too few started members for a quorum; start the members that were added, or first remove a member that is down")
	ErrUnhealthy        = errors.New("too few members have a stable connection to keep a quorum after the change; wait, or restart the members that are down")
	ErrLearnerNotReady  = errors.New("the learner lags too far behind the leader to be promoted, or is unreachable; wait until it has caught up, or restart it")

	// errTransferringLeader means that the change would remove the leader. The leader first
	// transfers its leadership, so that the cluster does not have to wait for an election timeout.
	// The next leader will accept the change.
	errTransferringLeader = errors.New("the leader is transferring leadership before its removal")
)

// learnerReadyPercent is how much of the leader's log a learner must have to be promoted.
const learnerReadyPercent = 90

// The changes type handles membership changes on the leader. raft allows one change at a time and
// silently turns a second one into an empty entry, so concurrent changes are rejected before they
// reach raft.
type changes struct {
	*base
	contacts  *contacts
	proposals *proposals
	transfer  *leaderTransfer

	pending    bool   // a change was proposed here and is not yet applied
	member, id uint64 // proposer and command ID of the pending change
	index      uint64 // log index of the pending change, or 0 until appended
	// This field holds a deferred request, if there is one. A request is deferred so that its
	// safety checks do not use a stale membership. It proceeds once the leader has applied all
	// entries that were committed when the request arrived, including those of earlier terms.
	waiting *changeRequest
	recent  map[uint64][]uint64 // recent request IDs by member, to detect duplicates
	// sharedUntil is the commit index at the time of the last membership change. Writes up to this
	// index may have been acknowledged to clients by a member that has since been removed. See
	// Stepper.Solo.
	sharedUntil uint64
	restored    uint64 // index of the last snapshot that raft accepted
}

// A changeRequest is a request to change the membership. Its "from" field is the ID of the
// requesting member, or 0 for a local caller.
type changeRequest struct {
	from    uint64
	seq     uint64 // identifies the request in a rejection
	context []byte // as encoded by machine.ConfChangeContext
	lax     bool   // skip the strict reconfiguration checks
	// deadline is when a local caller stops waiting.
	deadline time.Duration
	after    uint64 // check the request only after this log index has been applied
}

// ChangeMembers requests a membership change. The "context" argument is the change, encoded by
// machine.ConfChangeContext, and id is its command ID. Like any proposal, the change is sent to the
// leader at most once.
//
// If the change is applied, its outcome is the state machine's result for id. If it is rejected
// before the deadline, its outcome is a Completion.
func (s *Stepper) ChangeMembers(id uint64, deadline time.Duration, context []byte) {
	s.changes.request(id, deadline, context)
}

// request handles a local caller's change, or forwards it to the leader.
func (ch *changes) request(id uint64, deadline time.Duration, context []byte) {
	switch {
	case ch.role == raft.StateLeader:
		ch.handle(changeRequest{seq: id, context: context, lax: ch.cfg.NoStrictReconfig, deadline: deadline})
	case ch.leader != 0:
		kind := msgChange
		if ch.cfg.NoStrictReconfig {
			kind = msgLaxChange
		}
		ch.proposals.track(&Batch{IDs: []uint64{id}, deadline: deadline, seq: id}, ch.leader)
		ch.send(ch.leader, &Message{kind: kind, content: &content{seq: id, batch: context}})
	default:
		ch.done(Completion{ID: id, Err: ErrNoLeader})
	}
}

// receive handles another member's request, ignoring duplicates.
func (ch *changes) receive(from uint64, m *Message) {
	if simbug.On(simbug.ChangeTwice) {
		clear(ch.recent)
	}
	if slices.Contains(ch.recent[from], m.seq) {
		return
	}
	if ch.recent == nil {
		ch.recent = map[uint64][]uint64{}
	}
	recent := append(ch.recent[from], m.seq)
	ch.recent[from] = recent[max(0, len(recent)-maxRecentChanges):]
	ch.handle(changeRequest{from: from, seq: m.seq, context: m.batch, lax: m.kind == msgLaxChange})
}

// maxRecentChanges is how many request IDs are remembered for each member.
const maxRecentChanges = 16

// handle proposes or rejects r. An accepted request gets no reply: the requesting member learns the
// outcome when it applies the change's log entry.
func (ch *changes) handle(r changeRequest) {
	if err := ch.tryPropose(r); err != nil {
		ch.reject(r, err)
	}
}

func (ch *changes) reject(r changeRequest, err error) {
	if r.from == 0 {
		ch.done(Completion{ID: r.seq, Err: err})
		return
	}
	ch.send(r.from, &Message{kind: msgForwardReply, content: &content{seq: r.seq, code: codeForError(err)}})
}

func (ch *changes) tryPropose(r changeRequest) error {
	if ch.role != raft.StateLeader {
		return ErrNoLeader
	}
	c, err := machine.ParseChangeCommand(r.context)
	if err != nil {
		return err
	}
	if r.from != 0 && c.Member != r.from {
		return fmt.Errorf("%w: the membership change was created by a member other than its sender", errBadMessage)
	}
	// Only an uncommitted change blocks the next one. If this member's disk is slow, followers can
	// apply a committed change and request another before this member has applied the first.
	committed := ch.r.Committed()
	busy := ch.pending && (ch.index == 0 || ch.index > committed) || ch.waiting != nil
	if simbug.On(simbug.SecondChange) {
		busy = false
	}
	if busy {
		return ErrChangeInProgress
	}
	if r.after == 0 {
		r.after = committed
	}
	if !ch.canChange(r.after) {
		ch.waiting = &r
		return nil
	}
	if err := ch.checkChange(c.Change, r.lax); err != nil {
		return err
	}
	if ch.transfer.transferBeforeRemoval(c.Change) {
		return errTransferringLeader
	}
	machine.StampTime(c.Bytes, ch.wall)
	cc, err := c.ConfChange()
	if err != nil {
		return err
	}
	if ch.r.ProposeConfChange(cc) != nil {
		return ErrNoLeader // a leadership transfer is in progress
	}
	ch.pending, ch.index, ch.member, ch.id = true, 0, c.Member, c.ID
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

// canChange reports whether a change may be proposed. The leader must have applied the previous
// change, all entries of earlier terms, and all entries up to the given index. Until then raft
// would turn a change into an empty entry.
func (ch *changes) canChange(after uint64) bool {
	if simbug.On(simbug.SecondChange) {
		return true
	}
	if simbug.On(simbug.ChangeBeforeTerm) && !ch.pending {
		return true
	}
	return ch.established && !ch.pending && ch.r.AppliedIndex() >= after && ch.r.TermAt(ch.r.AppliedIndex()) == ch.term
}

// resume handles the deferred request once it can proceed.
func (ch *changes) resume() {
	if r := ch.waiting; r != nil && ch.canChange(r.after) {
		ch.waiting = nil
		ch.handle(*r)
	}
}

// demote handles the loss of leadership. It forgets the pending change and rejects the deferred
// request. A change that is already in the log may still be applied. The requesting member then
// learns of it from its own log.
func (ch *changes) demote() {
	if ch.waiting != nil {
		ch.reject(*ch.waiting, ErrNoLeader)
	}
	ch.pending, ch.waiting = false, nil
}

// markApplied records that the change with the given member and command ID was applied.
func (ch *changes) markApplied(member, id uint64) {
	if ch.member == member && ch.id == id {
		ch.pending = false
	}
}

// applyToRaft tells raft about the membership changes that the state machine has applied.
func (ch *changes) applyToRaft(d ApplyDone) {
	if len(d.ConfChanges) == 0 {
		return
	}
	if !ch.precedesSnapshot(d.Task) {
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

// noteAppended records the index of the pending change if it is in ents.
func (ch *changes) noteAppended(ents []*raftpb.Entry) {
	if !ch.pending || ch.index != 0 {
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

// precedesSnapshot reports whether the entries in t are already covered by the last snapshot that
// raft accepted. Raft then has the snapshot's membership, and must not be given the older changes
// in t again. They could demote a voter or bring back a removed member.
func (ch *changes) precedesSnapshot(t *replica.ApplyTask) bool {
	n := len(t.Entries)
	if simbug.On(simbug.ChangeFromPast) {
		return false
	}
	return n > 0 && t.Entries[n-1].GetIndex() <= ch.restored
}

// checkChange applies etcd's strict reconfiguration checks, unless the "lax" argument is true. They
// reject a change after which too few members would be active to form a quorum. Changes that are
// invalid in other ways are rejected later by the state machine, identically on every member.
func (ch *changes) checkChange(c membership.Change, lax bool) error {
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
		// The voters must keep a quorum even if the new member never starts.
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
		case !ch.contacts.inContact(c.Member.ID):
			// A member that is down may be removed if this member is in contact with a quorum.
			if ch.contacts.votersInContact(set) <= voters/2 {
				return ErrUnhealthy
			}
		case !ch.contacts.hasConnection(c.Member.ID):
			// The member can send but not receive, so it is not one of the connected voters.
			if connected <= voters/2 {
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
	// Promoting an unreachable learner would enlarge the quorum without helping to reach it.
	if p.Match*100 < progress[ch.cfg.ID].Match*learnerReadyPercent || !ch.contacts.inContact(id) {
		return ErrLearnerNotReady
	}
	return nil
}

// entryID returns the member and ID of the first command in e, which may be a configuration change.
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

// NeedsConfirmation reports whether a Noop command must be committed after the change c before c is
// acknowledged.
//
// Committing the Noop ensures that a majority has recorded on disk that c is committed. This
// matters because raft uses a change only once it is applied. Without the Noop, a power failure
// could make the followers forget that c was committed. If the leader were lost too, they could
// wait forever for a removed voter, or ignore a promoted one.
//
// Adding a member needs no Noop. Committing the Noop might need the vote of the new member, which
// has not started yet. And until that member starts, nothing depends on the change.
func NeedsConfirmation(c membership.Change) bool {
	if simbug.On(simbug.ChangeUnconfirmed) {
		return false
	}
	return c.Op != membership.AddVoter && c.Op != membership.AddLearner
}
