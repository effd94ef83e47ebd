package history

import (
	"cmp"
	"slices"
	"time"
)

const (
	stateFile    = "state"
	stateVersion = 1
	maxGaps      = 100
)

// A Position is the place of a command in the raft log.
type Position struct {
	Index  uint64 `json:"index"`
	Offset int    `json:"offset"` // within the entry
	Time   int64  `json:"time"`   // the leader's, in Unix nanoseconds
}

// A state is the content of stateFile.
type state struct {
	Version int      `json:"version"`
	Last    Position `json:"last"` // all commands up to here are recorded, or are in a gap
	Gaps    []Gap    `json:"gaps,omitempty"`

	changed bool // since it was saved
}

// advance moves Last to p, and reports whether p is new. A restore begins a new log, whose indexes are
// lower but whose times are later.
func (s *state) advance(p Position) bool {
	order := cmp.Or(cmp.Compare(p.Index, s.Last.Index), cmp.Compare(p.Offset, s.Last.Offset))
	if order <= 0 && p.Time <= s.Last.Time {
		return false
	}
	s.Last, s.changed = p, true
	return true
}

// addGap adds g, or extends a similar gap. If there are too many, that may be a distant one.
func (s *state) addGap(g Gap) {
	s.changed = true
	for i, old := range slices.Backward(s.Gaps) {
		if old.Cause == g.Cause && old.Kind == g.Kind && (g.From.Sub(old.To) < time.Minute || len(s.Gaps) >= maxGaps) {
			s.Gaps[i].To = later(old.To, g.To)
			return
		}
	}
	s.Gaps = append(s.Gaps, g)
}

// inheritGaps replaces the gap at the beginning with those that a peer has before that time.
func (s *state) inheritGaps(gaps []Gap, began time.Time) {
	own := slices.DeleteFunc(s.Gaps, isBeginning)
	s.Gaps, s.changed = nil, true
	for _, g := range gaps {
		if g.From.Before(began) {
			g.To = earlier(g.To, began)
			s.addGap(g)
		}
	}
	for _, g := range own {
		s.addGap(g)
	}
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
