package node

import (
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/internal/base/simbug"
)

// A Hub is notified of every published revision. watch.Hub implements it.
type Hub interface {
	Notify(rev int64, events []mvcc.Event)
	Reset(rev int64)
}

// An Applier owns a state machine and applies committed entries to it. Only one goroutine may call
// Run.
type Applier struct {
	Machine *machine.Machine
	Hub     Hub
	// Self and FirstID identify the commands proposed by this process. Only those commands have
	// waiting callers, so results are built only for them.
	Self, FirstID uint64
	// Publish makes a view visible to readers. It is called before the hub and the waiting callers
	// are notified.
	Publish func(*machine.View)
	// Restore loads the checkpoint at an index.
	Restore func(index uint64) (*machine.Machine, error)
	// Journal, if not nil, records who created each revision, and when.
	Journal  *journal.Journal
	Recorder *Recorder // may be nil

	authors *authorKeeper     // may be nil
	rev     int64             // last revision recorded in the journal
	initial bool              // the machine holds the cluster's initial state
	conf    *raftpb.ConfState // configuration as of the last applied entry
	results []machine.Result
}

// Run applies one task. It returns the results of the commands that this process proposed; they are
// valid until the next call. After an error the member must stop: either it cannot apply an entry
// that its peers can, or its state has diverged from theirs.
func (a *Applier) Run(t *replica.ApplyTask) (ApplyDone, []machine.Result, error) {
	done := ApplyDone{Task: t}
	a.results = a.results[:0]
	if a.conf == nil {
		a.conf = a.Machine.Publish().ConfState
	}
	if t.Restore != nil {
		return done, nil, a.restore(t.Restore)
	}

	for _, e := range t.Entries {
		if len(a.Machine.Events()) > maxPendingEvents {
			a.publishChanges(&done)
		}
		if err := a.applyEntry(e, &done, nil); err != nil {
			return done, nil, err
		}
	}

	done.Leases, done.Checked = a.Machine.TakeLeaseEffects(), a.Machine.TakeChecks()
	a.publishChanges(&done)
	return done, a.results, nil
}

// maxPendingEvents is the number of events above which they are published before the task ends. One
// task of a replay can have a million.
const maxPendingEvents = 1 << 14

// publishChanges publishes a view, and then notifies the hub of the events, which it counts in done.
func (a *Applier) publishChanges(done *ApplyDone) {
	view := a.Machine.Publish()
	a.Publish(view)
	events := a.Machine.TakeEvents()
	for i := range events {
		if events[i].Delete {
			done.Deletes++
		} else {
			done.Puts++
		}
	}
	a.Hub.Notify(view.KV.Rev(), events)
	a.authors.advance(view.KV.Rev())
}

// applyEntry applies one entry and adds its effects to done. The observer may be nil.
func (a *Applier) applyEntry(e *raftpb.Entry, done *ApplyDone, o Observer) error {
	index, term := e.GetIndex(), e.GetTerm()
	switch e.GetType() {
	case raftpb.EntryType_EntryNormal:
		txns, err := a.applyCommands(index, term, e.GetData(), o)
		done.Txns += txns
		if err != nil {
			return err
		}
	default:
		cc, err := decodeConfChange(e)
		if err != nil {
			return fmt.Errorf("entry %d: %w", index, err)
		}
		if o == nil {
			a.applyConfChange(e, cc, done)
		} else if err := observeConfChange(o, cc, func() machine.Result { return a.applyConfChange(e, cc, done) }); err != nil {
			return err
		}
	}
	a.Machine.EndEntry(index, term)
	return nil
}

// applyConfChange applies cc, which is the content of e.
func (a *Applier) applyConfChange(e *raftpb.Entry, cc *raftpb.ConfChangeV2, done *ApplyDone) machine.Result {
	conf := a.conf
	allowed := a.Machine.CheckConfChange(cc) == nil
	if simbug.On(simbug.RefusedCounts) {
		allowed = true
	}
	if allowed {
		conf = a.nextConf(cc)
		done.ConfChanges = append(done.ConfChanges, cc)
	}
	members := a.Machine.Members()
	res := a.Machine.ApplyConfChange(e.GetIndex(), e.GetTerm(), cc, conf)
	if c, err := machine.ParseCommand(cc.GetContext()); err == nil && a.Recorder != nil {
		a.record(e.GetIndex(), &c, res.Err, nil, members)
	}
	if member, id, ok := entryID(e); ok && member == a.Self && id >= a.FirstID {
		a.results = append(a.results, res)
	}
	return res
}

// applyCommands applies the commands of one entry and returns the number of transactions.
func (a *Applier) applyCommands(index, term uint64, data []byte, o Observer) (txns uint64, _ error) {
	if len(data) == 0 {
		return 0, nil // a new leader's first entry is empty
	}
	for c, err := range machine.Commands(data) {
		if err != nil {
			return txns, fmt.Errorf("entry %d: %w", index, err)
		}
		want := c.Member == a.Self && c.ID >= a.FirstID
		if o != nil {
			if err := o.Before(c); err != nil {
				return txns, err
			}
		}
		earlier := len(a.Machine.Events())
		res := a.Machine.Apply(index, term, c.Bytes, want)
		if a.Recorder != nil {
			a.record(index, &c, res.Err, a.Machine.Events()[earlier:], nil)
		}
		if o != nil {
			if err := o.After(c, res); err != nil {
				return txns, err
			}
		}
		if res.Err != nil && errors.Is(res.Err, machine.ErrDiverged) {
			return txns, a.divergenceError(res.Err)
		}
		if res.Err != nil && machine.IsFatal(res.Err) {
			return txns, fmt.Errorf("entry %d: %w", index, res.Err)
		}
		if (res.Rev > a.rev || a.initial) && a.Journal != nil {
			a.recordRevision(&c, res.Rev)
		}
		if c.Kind == machine.Txn {
			txns++
		}
		if want {
			a.results = append(a.results, res)
		}
	}
	return txns, nil
}

// divergenceError extends err with the member's name and instructions for replacing the member. A
// diverged member must be replaced. It cannot just discard its data and rejoin, because a member
// that loses acknowledged entries must not keep the same ID.
func (a *Applier) divergenceError(err error) error {
	members := a.Machine.Members()
	name := ""
	if i := slices.IndexFunc(members, func(m membership.Member) bool { return m.ID == a.Self }); i >= 0 {
		name = members[i].Name
	}
	return fmt.Errorf("member %s (%s): %w; %s", name, formatID(a.Self), err, membership.ReplacementHint(members, a.Self, name))
}

func (a *Applier) restore(s *raftpb.Snapshot) error {
	md := s.GetMetadata()
	m, err := a.Restore(md.GetIndex())
	if err != nil {
		return fmt.Errorf("cannot load the checkpoint received at index %d: %w", md.GetIndex(), err)
	}
	a.Machine = m
	if simbug.On(simbug.ConfStale) {
		stale := a.conf
		defer func() { a.conf = stale }()
	}
	a.conf = nil
	view := m.Publish()
	a.Publish(view)
	a.resumeJournal(view)
	if a.Journal != nil {
		a.Journal.NoteMissed(view.KV.Rev())
	}
	if a.Recorder != nil {
		a.Recorder.Log.SkipTo(view.Index, view.MaxTime)
	}
	a.Hub.Reset(view.KV.Rev())
	return nil
}

func decodeConfChange(e *raftpb.Entry) (*raftpb.ConfChangeV2, error) {
	if e.GetType() == raftpb.EntryType_EntryConfChange {
		cc := new(raftpb.ConfChange)
		if err := proto.Unmarshal(e.GetData(), cc); err != nil {
			return nil, err
		}
		v2 := cc.AsV2()
		return v2, nil
	}
	cc := new(raftpb.ConfChangeV2)
	return cc, proto.Unmarshal(e.GetData(), cc)
}

func (a *Applier) nextConf(cc *raftpb.ConfChangeV2) *raftpb.ConfState {
	a.conf = nextConfState(a.conf, cc)
	return a.conf
}

// nextConfState returns the ConfState that raft will have after applying cc. The state machine
// needs this ConfState before the node's loop passes cc to raft, because a view may be published
// and checkpointed before then.
func nextConfState(cs *raftpb.ConfState, cc *raftpb.ConfChangeV2) *raftpb.ConfState {
	next := proto.CloneOf(cs)
	without := func(ids []uint64, id uint64) []uint64 {
		return slices.DeleteFunc(ids, func(v uint64) bool { return v == id })
	}
	for _, c := range cc.GetChanges() {
		id := c.GetNodeId()
		switch c.GetType() {
		case raftpb.ConfChangeType_ConfChangeAddNode:
			next.Learners = without(next.Learners, id)
			next.Voters = append(without(next.Voters, id), id)
		case raftpb.ConfChangeType_ConfChangeAddLearnerNode:
			next.Voters = without(next.Voters, id)
			next.Learners = append(without(next.Learners, id), id)
		case raftpb.ConfChangeType_ConfChangeRemoveNode:
			next.Voters, next.Learners = without(next.Voters, id), without(next.Learners, id)
		}
	}
	slices.Sort(next.Voters)
	slices.Sort(next.Learners)
	return next
}
