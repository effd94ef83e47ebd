package replay

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/base/moment"
)

// An audit verifies one timeline. It reads every object once, and after damage it resumes the
// replay at the next base.
type audit struct {
	*reader
	report   *Report
	timeline *archive.Timeline
	after    uint64 // entries up to this index were verified earlier
	bases    []archive.Base
	segments []archive.Segment

	loaded   int      // how many of the bases have been read
	player   *player  // nil while there is no state to apply entries to
	ends     []uint64 // for each base, the index that the replay from it reached
	spoiled  []bool   // for each base, whether its chain has a problem or a locked object
	problems []error
	attempts []attempt
}

func (a *audit) run(ctx context.Context) error {
	a.ends, a.spoiled = make([]uint64, len(a.bases)), make([]bool, len(a.bases))
	if len(a.bases) == 0 {
		a.notef("timeline %s has no base, so its log cannot be replayed or restored", a.timeline.Name)
	}
	for _, m := range a.timeline.Missing {
		if m.Last > a.after {
			_ = a.fault(m, m.First-1, m.Last-1) // missing objects never end the audit
		}
	}
	for part := range a.readLog(ctx, a.segments) {
		a.noteAttempt(attempt{index: part.Last, time: part.Time, err: part.err}, part.Encrypted)
		if part.err == nil {
			a.report.Segments++
		} else if err := a.fault(part.err, part.First-1, part.Last-1); err != nil {
			return err
		}
		for _, e := range part.entries {
			if err := a.loadBases(ctx, e.Index); err != nil {
				return err
			}
			if a.player == nil || e.Index != a.player.at.Index+1 {
				continue
			}
			if err := a.player.apply(ctx, e); err != nil {
				if !errors.Is(err, ErrMismatch) {
					err = fmt.Errorf("%s: %w", part.Name(), err)
				}
				a.player.checker.doubts = nil // one problem is enough
				a.endReplay()
				if err := a.fault(err, e.Index-1, e.Index-1); err != nil {
					return err
				}
			} else {
				a.ends[a.loaded-1] = e.Index
			}
		}
	}
	err := a.loadBases(ctx, ^uint64(0))
	a.endReplay()
	a.suspectHeaders(time.Now())
	return err
}

// fault records a problem of the chains that hold the states from first to last. It returns err if
// the verification cannot continue.
func (a *audit) fault(err error, first, last uint64) error {
	switch r := a.report; {
	case isDamage(err):
		a.problems, r.Problems = append(a.problems, err), append(r.Problems, err)
	case errors.Is(err, vault.ErrKey):
		// A changed header looks like a wrong key, so one locked object proves little. Several, and
		// none that opens, make it pointless to download the rest.
		if r.Locked = append(r.Locked, err); len(r.Locked) > 2 && r.Bases+r.Segments == 0 {
			r.Locked = r.Locked[:1]
			return r.Locked[0]
		}
	default:
		return err
	}
	for i, b := range a.bases {
		if b.Index <= last && (i+1 == len(a.bases) || first < a.bases[i+1].Index) {
			a.spoiled[i] = true
		}
	}
	return nil
}

// loadBases reads the bases that precede an entry. The replay continues from each base in turn,
// because that is what a restore would use.
func (a *audit) loadBases(ctx context.Context, before uint64) error {
	for ; a.loaded < len(a.bases) && a.bases[a.loaded].Index < before; a.loaded++ {
		b := a.bases[a.loaded]
		m, err := a.loadBase(ctx, b)
		a.noteAttempt(attempt{index: b.Index, base: true, err: err}, b.Encrypted)
		var next *player
		if err == nil {
			if next = newPlayer(b, m, moment.Moment{}); next.at != b.Position {
				err = misnamed(b, next.at)
			}
		}
		if err != nil {
			if err := a.fault(err, b.Index, b.Index); err != nil {
				return err
			}
			continue
		}
		if err := a.compareBase(next); err != nil {
			return err
		}
		a.endReplay()
		a.player, a.ends[a.loaded] = next, b.Index
		a.report.Bases++
	}
	return nil
}

// compareBase compares the base that next has just loaded with the replay, if that has reached it.
func (a *audit) compareBase(next *player) error {
	p := a.player
	if p == nil || p.at.Index != next.at.Index {
		return nil
	}
	replayed, err := fingerprintOf(p.machine.Publish())
	if err != nil {
		return err
	}
	stored, err := fingerprintOf(next.machine.Publish())
	if err != nil {
		return err
	}
	if replayed != stored {
		return a.fault(fmt.Errorf("%w: replaying from %s does not lead to %s", ErrMismatch, p.base.Name(), next.base.Name()), p.at.Index-1, p.at.Index)
	}
	a.report.BasesCompared++
	// Later checks may refer to entries before the base, and may settle earlier doubts.
	next.checker, p.checker = p.checker, new(checker)
	return nil
}

// A fingerprint summarizes the state that all members share at an index.
type fingerprint struct {
	hash                       uint64
	data                       uint32 // unlike hash, it covers the old versions of keys
	revision, compacted, clock int64
}

func fingerprintOf(v *machine.View) (fingerprint, error) {
	unversioned := *v
	unversioned.ClusterVersion = "" // a base omits it
	data, err := snapshot.HashState(&unversioned)
	return fingerprint{v.Hash, data, v.KV.Rev(), v.KV.CompactRev(), v.MaxTime}, err
}

// endReplay drops the player. Doubts that are still open become a problem.
func (a *audit) endReplay() {
	p := a.player
	if p == nil {
		return
	}
	if doubts := p.checker.doubts; len(doubts) > 0 {
		_ = a.fault(p.mismatch(), doubts[0].index, p.at.Index) // a mismatch never ends the audit
	}
	a.report.Checks.add(p.checker.Checks)
	a.report.Commands += p.commands
	a.player = nil
}

// marks returns a successful marker for each sound chain, and a failed one if there were problems.
// Recording the sound chains reveals a later loss of any of their bases, lets retention keep them,
// and lets a later verification of only what is new start after the damage.
func (a *audit) marks() (marks []archive.Verification) {
	name := a.timeline.Name
	for i, b := range a.bases {
		if !a.spoiled[i] {
			marks = append(marks, archive.Verification{Timeline: name, BaseIndex: b.Index, LastIndex: a.ends[i], OK: true})
		}
	}
	if len(a.problems) > 0 {
		tip, _ := a.timeline.Tip()
		failed := archive.Verification{Timeline: name, LastIndex: tip.Last, Reason: summarize(a.problems)}
		if len(a.bases) > 0 {
			failed.BaseIndex, failed.LastIndex = a.bases[0].Index, max(tip.Last, endOf(a.timeline).Index)
		}
		marks = append(marks, failed)
	}
	return marks
}
