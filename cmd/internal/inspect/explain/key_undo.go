package explain

import (
	"cmp"
	"slices"
	"time"
)

const (
	// Deletions belong to one run, such as a loop, unless a longer pause separates them. If the
	// journals lack their times, the number of revisions between them decides.
	maxRunPause     = time.Minute
	maxRunRevisions = 1000
	// timedDeletions is how many of the newest deletions are looked up in the journals to find runs.
	timedDeletions = 10_000
)

// An undoSpan is the revisions after to and up to until. Undoing it brings back count keys.
type undoSpan struct {
	to, until int64
	count     int
}

func (u undoSpan) contains(rev int64) bool { return u.to < rev && rev <= u.until }

// chooseUndo returns the part of one run of deletions whose undo brings back the most keys with
// their last values, and the newest part if there is a tie. The deletions must be undoable and
// oldest first, and there must be at least one.
func (s *builder) chooseUndo(deletions []*deletion) undoSpan {
	// A key has its last value just before each deletion from its last write to its own deletion.
	// steps[i] is how many more keys that applies to at deletion i than at the one before.
	steps, runs := make([]int, len(deletions)+1), make([]int, len(deletions))
	for i, d := range deletions {
		runs[i] = i
		if i > 0 && s.sameRun(deletions[i-1].rev, d.rev) {
			runs[i] = runs[i-1]
		}
		for _, r := range d.undoable {
			first, _ := slices.BinarySearchFunc(deletions, r.ModRevision()+1, func(d *deletion, rev int64) int { return cmp.Compare(d.rev, rev) })
			steps[max(first, runs[i])]++
			steps[i+1]--
		}
	}
	best, most, keys := 0, 0, 0
	for i := range deletions {
		if keys += steps[i]; keys >= most {
			best, most = i, keys
		}
	}
	u := undoSpan{to: deletions[best].rev - 1}
	before := s.moment(u.to)
	for i := best; i < len(deletions) && runs[i] == runs[best]; i++ {
		for _, last := range deletions[i].undoable {
			if r := before.Get(last.Key()); r != nil && r.Lease() == 0 {
				u.count, u.until = u.count+1, deletions[i].rev
			}
		}
	}
	return u
}

func (s *builder) sameRun(rev, next int64) bool {
	a, b := s.memory.Writes[rev].Time, s.memory.Writes[next].Time
	if a.IsZero() || b.IsZero() {
		return next-rev <= maxRunRevisions
	}
	return b.Sub(a) <= maxRunPause
}
