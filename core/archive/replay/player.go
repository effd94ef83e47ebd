package replay

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/describe"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/base/moment"
)

// ErrMismatch means that a replay did not arrive at the state that the cluster had.
var ErrMismatch = errors.New("the replayed state differs from the cluster's")

// errReached ends an entry early, at the target.
var errReached = errors.New("target reached")

// A player applies entries to the state from one base, up to a target.
type player struct {
	base     archive.Base
	machine  *machine.Machine
	replayer *node.Replayer
	checker  *checker
	target   moment.Moment // zero for none
	stop     cut           // replaces a target time if the clock was wrong
	// changed, if not nil, is called for each change, with the place before its command.
	changed func(cut, Change) error

	at       archive.Position // after the last command
	agreed   archive.Position // at the last hash check that left no doubt, or else at the base
	stamp    int64            // see [Change.Time]
	reached  bool
	commands int64
	next     cut          // the place before the next command
	entry    raftpb.Entry // reused
}

func newPlayer(base archive.Base, m *machine.Machine, target moment.Moment) *player {
	v := m.Publish()
	p := &player{base: base, machine: m, replayer: node.NewReplayer(m), checker: new(checker), target: target}
	p.at = archive.Position{Index: v.Index, Revision: v.KV.Rev(), Time: v.MaxTime}
	p.stamp = p.at.Time
	p.agreed, p.reached = p.at, target.Revision != 0 && p.at.Revision >= target.Revision
	p.checker.record(v.Index, v.Hash)
	return p
}

// apply applies the entry that follows p.at, or as much of it as precedes the target.
func (p *player) apply(ctx context.Context, e archive.Entry) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	m, kind, before := p.machine, raftpb.EntryType(e.Type), p.commands
	if e.Term < m.Term() || kind > raftpb.EntryType_EntryConfChangeV2 {
		return fmt.Errorf("%w: entry %d cannot follow the entries before it", archive.ErrDamaged, e.Index)
	}
	p.entry.Index, p.entry.Term, p.entry.Type, p.entry.Data = &e.Index, &e.Term, &kind, e.Data
	p.next = cut{index: e.Index}
	err := p.replayer.Apply(&p.entry, p)
	if stop, ok := errors.AsType[callerError](err); ok {
		return stop
	}
	switch {
	case errors.Is(err, errReached):
		p.reached = true
		if p.commands == before {
			return nil
		}
		m.EndEntry(e.Index, e.Term)
	case errors.Is(err, machine.ErrUnknownCommand):
		return fmt.Errorf("entry %d holds an unknown command: %w", e.Index, ErrNewer)
	case errors.Is(err, ErrMismatch):
		return err
	case err != nil:
		return fmt.Errorf("%w: entry %d cannot be decoded", archive.ErrDamaged, e.Index)
	}
	p.at.Index = e.Index
	p.checker.record(e.Index, m.Hash())
	if len(e.Check) > 0 && !p.reached { // the target may lie inside the entry
		var sole uint64
		// After a change of members, the hash may be that of the member that was removed.
		if members := m.Members(); len(members) == 1 && kind == raftpb.EntryNormal {
			sole = members[0].ID
		}
		if p.checker.compareMark(e.Check, sole) && sole != 0 && len(p.checker.doubts) == 0 {
			p.agreed = p.at
		}
	}
	for m.Background(1<<16) && ctx.Err() == nil { //nolint:revive // it frees the compacted versions
	}
	return nil
}

// A callerError is an error of the function that receives the changes. It hides what it holds from
// errors.Is, so that it is never mistaken for damage.
type callerError struct{ error }

// Before implements node.Observer. It compares the target with the running maximum of the
// commands' times, because the clocks of leaders differ a little.
func (p *player) Before(c machine.Encoded) error {
	if p.stop.index != 0 && !p.next.before(p.stop) || !p.target.Time.IsZero() && time.Unix(0, max(p.at.Time, c.Time)).After(p.target.Time) {
		return errReached
	}
	p.next.command++
	return nil
}

// After implements node.Observer.
func (p *player) After(c machine.Encoded, res machine.Result) error {
	if c.Kind == machine.HashCheck || c.Kind == machine.HashVerdict {
		if !p.checker.compare(c.Decode()) || errors.Is(res.Err, machine.ErrDiverged) {
			return p.mismatch()
		}
		if len(p.checker.doubts) == 0 {
			p.agreed = p.at
		}
		p.machine.TakeChecks()
	}
	if res.Err != nil && machine.IsFatal(res.Err) {
		return res.Err
	}
	p.commands++
	p.at.Revision, p.at.Time = res.Rev, max(p.at.Time, c.Time)
	if c.Time > p.stamp || p.stamp-c.Time > int64(moment.Skew) {
		p.stamp = c.Time
	}
	events, leases := p.machine.TakeEvents(), p.machine.TakeLeaseEffects()
	// A txn whose response was too large has an error, but was executed.
	if p.changed != nil && (res.Err == nil || len(events) > 0) {
		cmd := c.Decode()
		change := Change{Timeline: p.base.Timeline, Revision: res.Rev, Time: time.Unix(0, p.stamp), User: cmd.User, Events: events}
		effects := describe.Effects{ChangedKeys: len(events) > 0, Leases: leases}
		effects.TxnSucceeded = c.Kind == machine.Txn && effects.ChangedKeys && p.machine.TxnSucceeded()
		if d := describe.Command(cmd, effects); d.Action != "" {
			change.Action, change.Detail = d.Action, d.Detail
			if err := p.changed(cut{p.next.index, p.next.command - 1}, change); err != nil {
				return callerError{err}
			}
		}
	}
	if p.target.Revision != 0 && res.Rev >= p.target.Revision {
		return errReached
	}
	return nil
}

// mismatch returns the error for the first hash check that differed.
func (p *player) mismatch() error {
	index := p.at.Index
	if len(p.checker.doubts) > 0 {
		index = p.checker.doubts[0].index
	}
	return fmt.Errorf("%w at entry %d, when starting from %s", ErrMismatch, index, p.base.Name())
}
