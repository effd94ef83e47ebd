package archive

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/musterhq/muster/internal/identity/historyid"
)

// A Timeline is a log whose continuity was proved entry by entry, and the bases taken beside it.
type Timeline struct {
	Name    string
	Start   time.Time // by the clock of the runner that started it
	History historyid.ID
	Size    int64

	Bases    []Base    // by index
	Segments []Segment // by first, then last index; they may overlap
	Pruned   []Pruned

	Intervals []Interval // what can be restored, by index; empty if there is no base
	Missing   []Missing  // by index

	runs []run
	tip  Segment
}

// An Interval is a part of a timeline in which every state can be restored. It starts at a base.
// To.Revision is a lower bound, like [Segment.Revision].
type Interval struct {
	Timeline string
	From, To Position
}

// A run is a maximal range of entries that segments hold without a hole.
type run struct {
	first uint64
	end   Position
}

// Tip returns the segment that reaches furthest. A runner resumes from its anchor.
func (t *Timeline) Tip() (_ Segment, ok bool) { return t.tip, len(t.Segments) > 0 }

// NewestBase returns the base with the highest index.
func (t *Timeline) NewestBase() (_ Base, ok bool) {
	if len(t.Bases) == 0 {
		return Base{}, false
	}
	return t.Bases[len(t.Bases)-1], true
}

// NeedsBase reports whether the end of the timeline cannot be restored, because there is no base,
// or because segments after the newest base are missing.
func (t *Timeline) NeedsBase() bool {
	return len(t.Intervals) == 0 || t.Intervals[len(t.Intervals)-1].To.Index < t.tip.Last
}

// NoBase returns the error for a timeline that has no base.
func (t *Timeline) NoBase() error {
	return fmt.Errorf("timeline %s, which reaches %v, %w: it was lost, or is still being uploaded", t.Name, t.end(), ErrNoBase)
}

// OpenFailure returns the timeline's newest failure in a list that is ordered by time, unless each
// chain that it covers has since been verified or removed. A verification of only what is new starts
// after the damage, so its success says nothing about the failure.
func (t *Timeline) OpenFailure(list []Verification) (_ Verification, found bool) {
	sound := map[uint64]bool{}
	for _, v := range slices.Backward(list) {
		switch {
		case v.Timeline != t.Name:
		case v.OK:
			sound[v.BaseIndex] = true
		default:
			return v, slices.ContainsFunc(t.Bases, func(b Base) bool { return v.BaseIndex <= b.Index && b.Index <= v.LastIndex && !sound[b.Index] })
		}
	}
	return Verification{}, false
}

// LogSince returns the stored size of the segments that hold entries after the given index.
func (t *Timeline) LogSince(index uint64) (size int64) {
	for _, s := range t.Segments {
		if s.Last > index {
			size += s.Size
		}
	}
	return size
}

// end returns the furthest position that an object of the timeline names.
func (t *Timeline) end() Position {
	base, _ := t.NewestBase()
	if len(t.runs) == 0 {
		return base.Position
	}
	return furthest(base.Position, t.runs[len(t.runs)-1].end)
}

// furthest returns the later of two positions on one timeline. It compares each field, because the
// revision of a segment is only a lower bound.
func furthest(a, b Position) Position {
	return Position{max(a.Index, b.Index), max(a.Revision, b.Revision), max(a.Time, b.Time)}
}

// reach returns the furthest position that can be restored from b.
func (t *Timeline) reach(b Base) Position {
	i := sort.Search(len(t.runs), func(i int) bool { return t.runs[i].end.Index > b.Index })
	if i == len(t.runs) || t.runs[i].first > b.Index+1 {
		return b.Position
	}
	return furthest(b.Position, t.runs[i].end)
}

func (t *Timeline) findIntervals() {
	for _, s := range t.Segments {
		if n := len(t.runs); n > 0 && s.First <= t.runs[n-1].end.Index+1 {
			t.runs[n-1].end = furthest(t.runs[n-1].end, s.End())
		} else {
			t.runs = append(t.runs, run{s.First, s.End()})
		}
		if s.Last >= t.tip.Last {
			t.tip = s
		}
	}
	for _, b := range t.Bases {
		if n := len(t.Intervals); n > 0 {
			// A segment never ends with empty entries, so a base can be ahead of the log although
			// nothing has happened.
			last := &t.Intervals[n-1]
			if b.Index <= last.To.Index || b.Time == last.To.Time && b.Revision == last.To.Revision {
				last.To = furthest(last.To, t.reach(b))
				continue
			}
		}
		t.Intervals = append(t.Intervals, Interval{t.Name, b.Position, t.reach(b)})
	}
}

// findMissing looks for evidence of objects that are not in the listing: a hole in the log, a base
// that a prune kept, and whatever a successful verification has read.
func (t *Timeline) findMissing(verified []Verification) {
	var bases []uint64 // the indexes of the bases that must exist
	for _, p := range t.Pruned {
		if p.Last < t.end().Index {
			bases = append(bases, p.Last+1)
		}
	}
	var known uint64 // the highest index that is known to have been stored
	for _, v := range verified {
		bases, known = append(bases, v.BaseIndex), max(known, v.LastIndex)
	}
	slices.Sort(bases)
	for _, index := range slices.Compact(bases) {
		if _, ok := t.findBase(index); !ok && !t.expired(index) {
			t.Missing = append(t.Missing, Missing{Timeline: t.Name, Base: true, First: index, Last: index})
		}
	}

	for i, r := range t.runs {
		if i > 0 {
			t.addHole(t.runs[i-1].end.Index+1, r.first-1)
		} else if len(t.Bases) > 0 {
			t.addHole(t.Bases[0].Index+1, r.first-1)
		}
	}
	t.addHole(t.end().Index+1, known)
	slices.SortStableFunc(t.Missing, func(a, b Missing) int { return cmp.Compare(a.First, b.First) })
}

// addHole records the absent entries from first to last as missing, except those that expired.
func (t *Timeline) addHole(first, last uint64) {
	add := func(first, last uint64) {
		if first <= last {
			t.Missing = append(t.Missing, Missing{Timeline: t.Name, First: first, Last: last})
		}
	}
	for _, p := range t.Pruned {
		// The entry at p.First leads to the end of the chain before the range, which was kept.
		if p.First < last && p.Last >= first {
			add(first, p.First)
			first = p.Last + 1
		}
	}
	add(first, last)
}

func (t *Timeline) findBase(index uint64) (i int, ok bool) {
	return slices.BinarySearchFunc(t.Bases, index, func(b Base, index uint64) int { return cmp.Compare(b.Index, index) })
}

// expired reports whether a prune has covered the state at index.
func (t *Timeline) expired(index uint64) bool {
	return slices.ContainsFunc(t.Pruned, func(p Pruned) bool { return p.First <= index && index <= p.Last })
}

// lostAfter returns the missing segments that would continue the log after index.
func (t *Timeline) lostAfter(index uint64) (Missing, bool) {
	for _, m := range t.Missing {
		if !m.Base && m.First <= index+1 && index < m.Last {
			return m, true
		}
	}
	return Missing{}, false
}
