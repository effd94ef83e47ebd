package archive

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/moment"
)

// The reasons why a restore cannot be planned. See also [ErrMissing].
var (
	ErrEmpty      = errors.New("the archive has no base yet, so nothing can be restored")
	ErrNoBase     = errors.New("has no base")
	ErrNoTimeline = errors.New("no such timeline")
	ErrTooEarly   = errors.New("before the start of the archive")
	ErrTooLate    = errors.New("after the end of the archive")
	ErrGap        = errors.New("in a gap of the archive")
	ErrAmbiguous  = errors.New("in more than one timeline")
)

// A Refusal explains why a moment cannot be restored.
type Refusal struct {
	// Err is ErrTooEarly, ErrTooLate, ErrGap, ErrAmbiguous or a Missing.
	Err error
	// Before.To and After.From are the nearest restorable points. Either may be nil.
	Before, After *Interval

	text string
}

func (r *Refusal) Error() string { return r.text }
func (r *Refusal) Unwrap() error { return r.Err }

// String returns the position's revision and time in forms that --at accepts.
func (p Position) String() string {
	return fmt.Sprintf("revision %d (%s)", p.Revision, moment.Format(time.Unix(0, p.Time)))
}

// A Plan lists the objects that a replay reads.
type Plan struct {
	Timeline *Timeline
	Base     Base
	// Segments continue the base without a hole. They may overlap it and each other; see [Joiner].
	// They usually reach beyond the target, so the replay decides where to stop.
	Segments []Segment
	// End is the position after the last segment. Its revision is a lower bound.
	End Position
}

// Size returns the number of bytes that the plan downloads.
func (p Plan) Size() int64 {
	size := p.Base.Size
	for _, s := range p.Segments {
		size += s.Size
	}
	return size
}

// Plan returns the objects that restore the given moment, or the newest state if it is zero. If
// timeline is not empty, only that timeline is considered; a unique prefix of its name is enough.
//
// A plan for a revision covers every archived state with that revision, of which there are several
// if users or leases changed in between. Plan never substitutes another moment: it returns a
// [*Refusal], or an error that wraps [ErrEmpty] or [ErrNoTimeline].
func (c *Catalog) Plan(at moment.Moment, timeline string) (Plan, error) {
	in, err := c.locate(at, timeline)
	if err != nil {
		return Plan{}, err
	}
	t := c.Timeline(in.Timeline)
	return t.plan(t.baseFor(at, in), func(p Position) bool { return !at.IsZero() && compareMoment(p, at) > 0 }), nil
}

// PlanRange returns the objects that replay the changes from since to until. The timeline is chosen
// as by [Catalog.Plan] for until. A zero since means the start of the interval that holds until. A
// range that leaves this interval is refused.
func (c *Catalog) PlanRange(since, until moment.Moment, timeline string) (Plan, error) {
	in, err := c.locate(until, timeline)
	if err != nil {
		return Plan{}, err
	}
	t := c.Timeline(in.Timeline)
	first, _ := t.findBase(in.From.Index)
	base := t.Bases[first]
	if !since.IsZero() {
		if compareMoment(in.From, since) > 0 {
			return Plan{}, &Refusal{Err: ErrTooEarly, After: &in, text: fmt.Sprintf("the log that leads to %v is unbroken only from %v, which is after %v", until, in.From, since)}
		}
		base = t.baseFor(since, in)
	}
	if t.reach(base).Index < in.To.Index { // only empty entries follow this base
		base = t.baseFor(until, in)
	}
	return t.plan(base, func(p Position) bool { return !until.IsZero() && compareMoment(p, until) > 0 }), nil
}

// Chain returns the plan that replays from t.Bases[i] to the next base, or to the end of the
// timeline. If segments are absent, the plan ends before them.
func (t *Timeline) Chain(i int) Plan {
	return t.plan(t.Bases[i], func(p Position) bool { return i+1 < len(t.Bases) && p.Index >= t.Bases[i+1].Index })
}

// plan returns the plan that starts at base and ends at the first position that is enough. It
// includes every segment that overlaps those entries, so that a replay notices a conflict.
func (t *Timeline) plan(base Base, enough func(Position) bool) Plan {
	p := Plan{Timeline: t, Base: base, End: base.Position}
	limit, done := base.Index, enough(base.Position)
	for _, s := range t.Segments {
		if s.Last <= base.Index {
			continue
		}
		if s.First > p.End.Index+1 || done && s.First > limit {
			break
		}
		p.Segments, p.End = append(p.Segments, s), furthest(p.End, s.End())
		if !done {
			limit, done = p.End.Index, enough(p.End)
		}
	}
	return p
}

// baseFor returns the newest base of the interval from which the moment can be reached.
func (t *Timeline) baseFor(at moment.Moment, in Interval) Base {
	i, _ := t.findBase(in.From.Index)
	base := t.Bases[i]
	for _, b := range t.Bases[i+1:] {
		if b.Index > in.To.Index {
			break
		}
		// A base at the wanted revision may be past the command that made the revision.
		if at.IsZero() || compareMoment(b.Position, at) < 0 || at.Revision == 0 && compareMoment(b.Position, at) == 0 ||
			t.reach(base).Index < b.Index && compareMoment(t.reach(base), at) < 0 {
			base = b
		}
	}
	return base
}

// compareMoment compares p with a moment that is not zero.
func compareMoment(p Position, at moment.Moment) int {
	switch {
	case at.Revision == 0:
		return time.Unix(0, p.Time).Compare(at.Time)
	case p.Revision < at.Revision:
		return -1
	case p.Revision > at.Revision:
		return 1
	}
	return 0
}

// Select returns the timeline whose name starts with prefix. There must be exactly one.
func (c *Catalog) Select(prefix string) (*Timeline, error) {
	var found []*Timeline
	for _, t := range c.Timelines {
		if strings.HasPrefix(t.Name, prefix) {
			found = append(found, t)
		}
	}
	if len(found) != 1 {
		return nil, fmt.Errorf("%w: %q matches %d of the archive's %d timelines; 'muster backup status' lists them", ErrNoTimeline, prefix, len(found), len(c.Timelines))
	}
	return found[0], nil
}

// locate returns the interval that holds the moment.
func (c *Catalog) locate(at moment.Moment, timeline string) (Interval, error) {
	timelines, intervals := c.Timelines, c.Intervals()
	if timeline != "" {
		t, err := c.Select(timeline)
		if err != nil {
			return Interval{}, err
		}
		timelines, intervals = []*Timeline{t}, t.Intervals
	}
	vanished := timeline == "" && len(c.Vanished) > 0
	if len(intervals) == 0 {
		if vanished {
			return Interval{}, fmt.Errorf("nothing can be restored: %w", c.Vanished[0])
		}
		for _, t := range timelines {
			if len(t.Missing) > 0 {
				return Interval{}, fmt.Errorf("nothing can be restored: %w", t.Missing[0])
			}
		}
		if timeline != "" {
			return Interval{}, fmt.Errorf("timeline %s: %w", timelines[0].Name, ErrEmpty)
		}
		return Interval{}, ErrEmpty
	}
	if at.IsZero() {
		in, err := c.locateNewest(timelines, intervals)
		if err == nil && vanished {
			return Interval{}, &Refusal{Err: c.Vanished[0], Before: &in, text: fmt.Sprintf(
				"cannot restore the newest state, because %v; the last restorable point is %v: choose it with --at, or with --timeline %s", c.Vanished[0], in.To, in.Timeline)}
		}
		return in, err
	}
	var found []Interval
	var before, after *Interval
	for _, in := range intervals {
		switch {
		case compareMoment(in.To, at) < 0:
			if before == nil || precedes(before.To, in.To, at) {
				before = &in
			}
		case compareMoment(in.From, at) > 0:
			if after == nil || precedes(in.From, after.From, at) {
				after = &in
			}
		default:
			found = append(found, in)
		}
	}
	if len(found) == 0 {
		return Interval{}, c.refuseOutside(at, before, after)
	}
	last := found[len(found)-1]
	for _, in := range found[:len(found)-1] {
		if !c.continues(in, last) {
			return Interval{}, RefuseAmbiguous(at, found)
		}
	}
	return last, nil
}

// precedes orders two positions by the measure that the moment uses.
func precedes(a, b Position, at moment.Moment) bool {
	if at.Revision != 0 && a.Revision != b.Revision {
		return a.Revision < b.Revision
	}
	return comparePositions(a, b) < 0
}

// continues reports whether b is a later part of the same history as a, so that the two can have
// only their boundary in common.
func (c *Catalog) continues(a, b Interval) bool {
	return a.Timeline == b.Timeline || c.sameHistory(a, b) && a.To.Index <= b.From.Index && a.To.Time <= b.From.Time
}

// locateNewest returns the interval that ends last. It refuses if another cluster was archived
// during that interval, or if the archive knows of later changes.
func (c *Catalog) locateNewest(timelines []*Timeline, intervals []Interval) (Interval, error) {
	newest := intervals[0]
	for _, in := range intervals {
		if comparePositions(in.To, newest.To) >= 0 {
			newest = in
		}
	}
	rivals := slices.DeleteFunc(slices.Clone(intervals), func(in Interval) bool {
		return in != newest && (in.To.Time < newest.From.Time || c.continues(in, newest))
	})
	if len(rivals) > 1 {
		return Interval{}, RefuseAmbiguous(moment.Moment{}, rivals)
	}
	refuse := func(err error, why string) error {
		return &Refusal{Err: err, Before: &newest, text: fmt.Sprintf("cannot restore the newest state, because %s; the last restorable point is %v: choose it with --at", why, newest.To)}
	}
	if m, ok := c.Timeline(newest.Timeline).lostAfter(newest.To.Index); ok {
		return Interval{}, refuse(m, m.Error())
	}
	for _, t := range timelines {
		if t.end().Time <= newest.To.Time {
			continue
		}
		if len(t.Missing) > 0 {
			m := t.Missing[len(t.Missing)-1]
			return Interval{}, refuse(m, m.Error())
		}
		return Interval{}, refuse(ErrGap, fmt.Sprintf("timeline %s, which reaches %v, has no base for it", t.Name, t.end()))
	}
	return newest, nil
}

func (c *Catalog) refuseOutside(at moment.Moment, before, after *Interval) *Refusal {
	r := &Refusal{Before: before, After: after}
	var nearest string
	switch {
	case before == nil:
		r.Err, nearest = ErrTooEarly, fmt.Sprintf("the first restorable point is %v", after.From)
	case after == nil:
		r.Err, nearest = ErrTooLate, fmt.Sprintf("the last restorable point is %v", before.To)
	default:
		r.Err, nearest = ErrGap, fmt.Sprintf("the nearest restorable points are %v and %v", before.To, after.From)
	}
	why := "it is " + r.Err.Error()
	if before != nil {
		if m, ok := c.Timeline(before.Timeline).lostAfter(before.To.Index); ok {
			r.Err, why = m, m.Error()
		} else if after != nil {
			why += ", where " + c.gapBetween(*before, *after).Cause.Describe()
		}
	}
	r.text = fmt.Sprintf("cannot restore %v: %s; %s", at, why, nearest)
	return r
}

// RefuseAmbiguous returns the error for a moment that several timelines hold.
func RefuseAmbiguous(at moment.Moment, candidates []Interval) *Refusal {
	choices := make([]string, len(candidates))
	for i, in := range candidates {
		choices[i] = fmt.Sprintf("--timeline %s, from %v to %v", in.Timeline, in.From, in.To)
	}
	return &Refusal{Err: ErrAmbiguous, text: fmt.Sprintf(
		"cannot restore %v: it is %v, as happens when a copy of the cluster writes to the same archive; choose %s", at, ErrAmbiguous, strings.Join(choices, "; or "))}
}
