package archive

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/identity/historyid"
)

// A Catalog describes an archive. It is derived from the names of the objects alone.
type Catalog struct {
	Timelines     []*Timeline    // in the order in which they started
	Verifications []Verification // oldest first
	Unknown       []Object       // objects that are not part of the format; they are never deleted
	Size          int64          // of all objects except the unknown ones
	// Vanished holds the absent timelines that a verification names, and that started after all
	// the remaining ones. Older timelines may be deleted on purpose.
	Vanished []Missing
	BadLinks []BadLink // set by the caller of NewCatalog
}

// A BadLink is the name of a symbolic link that a listing did not follow. It may hide backups.
type BadLink string

// Warning describes the link and the remedy.
func (l BadLink) Warning() string {
	return fmt.Sprintf("ignored %q, which is a symbolic link to a folder or to nothing; if it stands for backups, move or mount them in its place", string(l))
}

// NewCatalog returns the catalog of a listing, which may be in any order.
func NewCatalog(objects []Object) *Catalog {
	c := &Catalog{}
	timelines := map[string]*Timeline{}
	timeline := func(name string, size int64) *Timeline {
		t := timelines[name]
		if t == nil {
			t = &Timeline{Name: name}
			t.Start, t.History, _ = ParseTimelineName(name)
			timelines[name], c.Timelines = t, append(c.Timelines, t)
		}
		t.Size += size
		return t
	}
	objects = slices.Clone(objects)
	slices.SortFunc(objects, func(a, b Object) int { return strings.Compare(a.Name, b.Name) })
	for _, o := range objects {
		switch parsed := parseObject(o).(type) {
		case Base:
			t := timeline(parsed.Timeline, o.Size)
			t.Bases = append(t.Bases, parsed)
		case Segment:
			t := timeline(parsed.Timeline, o.Size)
			t.Segments = append(t.Segments, parsed)
		case Pruned:
			t := timeline(parsed.Timeline, o.Size)
			t.Pruned = append(t.Pruned, parsed)
		case Verification:
			c.Verifications = append(c.Verifications, parsed)
		default:
			if o.Name != ManifestName {
				c.Unknown = append(c.Unknown, o)
				continue
			}
		}
		c.Size += o.Size
	}
	slices.SortStableFunc(c.Verifications, func(a, b Verification) int { return a.Time.Compare(b.Time) })
	verified := map[string][]Verification{}
	for _, v := range c.Verifications {
		if v.OK {
			verified[v.Timeline] = append(verified[v.Timeline], v)
		}
	}
	for _, t := range c.Timelines {
		t.findIntervals()
		t.findMissing(verified[t.Name])
	}
	for _, name := range slices.Sorted(maps.Keys(LastResults(c.Verifications))) {
		start, _, _ := ParseTimelineName(name)
		if n := len(c.Timelines); n == 0 || start.After(c.Timelines[n-1].Start) {
			c.Vanished = append(c.Vanished, Missing{Timeline: name, Whole: true})
		}
	}
	return c
}

// Timeline returns the timeline with the given name, or nil.
func (c *Catalog) Timeline(name string) *Timeline {
	i, ok := slices.BinarySearchFunc(c.Timelines, name, func(t *Timeline, name string) int { return strings.Compare(t.Name, name) })
	if !ok {
		return nil
	}
	return c.Timelines[i]
}

// Resumable returns the timelines that have a [Timeline.Tip] and do not belong to another history,
// the one with the highest tip first. A runner resumes the first whose tip a member has.
func (c *Catalog) Resumable(history historyid.ID) []*Timeline {
	var list []*Timeline
	for _, t := range c.Timelines {
		if len(t.Segments) > 0 && !t.History.Conflicts(history) {
			list = append(list, t)
		}
	}
	slices.SortStableFunc(list, func(a, b *Timeline) int { return cmp.Compare(b.tip.Last, a.tip.Last) })
	return list
}

// Intervals returns the restorable intervals of all timelines, ordered by their start.
func (c *Catalog) Intervals() []Interval {
	var list []Interval
	for _, t := range c.Timelines {
		list = append(list, t.Intervals...)
	}
	slices.SortStableFunc(list, func(a, b Interval) int { return cmp.Or(comparePositions(a.From, b.From), comparePositions(a.To, b.To)) })
	return list
}

func comparePositions(a, b Position) int {
	return cmp.Or(cmp.Compare(a.Time, b.Time), cmp.Compare(a.Index, b.Index))
}

// Overlaps returns the pairs of timelines that hold a common moment, which is therefore ambiguous.
func (c *Catalog) Overlaps() (pairs [][2]string) {
	intervals := c.Intervals()
	for i, a := range intervals {
		for _, b := range intervals[i+1:] {
			if b.From.Time > a.To.Time {
				break
			}
			pair := [2]string{min(a.Timeline, b.Timeline), max(a.Timeline, b.Timeline)}
			if !c.continues(a, b) && !slices.Contains(pairs, pair) {
				pairs = append(pairs, pair)
			}
		}
	}
	return pairs
}

// Missing returns what all timelines have lost.
func (c *Catalog) Missing() []Missing {
	var list []Missing
	for _, t := range c.Timelines {
		list = append(list, t.Missing...)
	}
	return append(list, c.Vanished...)
}

// BaseGrace is how long the upload of a base may plausibly take.
const BaseGrace = time.Hour

// Baseless returns the timelines that hold the newest changes but have no base, and no evidence that
// they had one. The base was either lost or is still being uploaded.
func (c *Catalog) Baseless() []*Timeline {
	var list []*Timeline
	for _, t := range c.Timelines {
		superseded := func(other *Timeline) bool {
			return len(other.Bases) > 0 && cmp.Or(cmp.Compare(other.end().Time, t.end().Time), other.Start.Compare(t.Start)) > 0
		}
		if len(t.Bases)+len(t.Missing) == 0 && len(t.Segments) > 0 && !slices.ContainsFunc(c.Timelines, superseded) {
			list = append(list, t)
		}
	}
	return list
}

// Strays returns the names of the unknown objects among the bases and segments of the timelines
// whose names start with prefix. They may be backups that were renamed.
func (c *Catalog) Strays(prefix string) []string {
	var names []string
	for _, o := range c.Unknown {
		timeline, rest, _ := strings.Cut(o.Name, "/")
		kind, file, _ := strings.Cut(rest, "/")
		if _, _, ok := ParseTimelineName(timeline); ok && strings.HasPrefix(timeline, prefix) && (kind == "base" || kind == "log") && file != "" {
			names = append(names, o.Name)
		}
	}
	return names
}

// LastResults returns the last verification of each timeline in a list that is ordered by time.
func LastResults(list []Verification) map[string]Verification {
	last := map[string]Verification{}
	for _, v := range list {
		last[v.Timeline] = v
	}
	return last
}

// LastVerification returns the newest verification that succeeded, if ok is true, or else the
// newest that failed.
func (c *Catalog) LastVerification(ok bool) (_ Verification, found bool) {
	for _, v := range slices.Backward(c.Verifications) {
		if v.OK == ok {
			return v, true
		}
	}
	return Verification{}, false
}

// ErrMissing means that an archive has lost objects. A [Missing] matches it.
var ErrMissing = errors.New("objects are missing from the archive")

// Missing describes objects that were stored and have not expired, but are not in the listing.
type Missing struct {
	Timeline    string
	Whole       bool   // the whole timeline is missing
	Base        bool   // the base at index First is missing, rather than segments
	First, Last uint64 // the indexes of the entries that no segment holds
}

func (m Missing) Error() string {
	if m.Whole {
		return fmt.Sprintf("the newer timeline %s is missing (if it was deleted on purpose, also delete %s%[1]s-*)", m.Timeline, VerifiedPrefix)
	}
	if m.Base {
		return fmt.Sprintf("the base %s/base/%020d-* is missing", m.Timeline, m.First)
	}
	return fmt.Sprintf("the segments with entries %d to %d are missing from %s/log", m.First, m.Last, m.Timeline)
}

// Is reports whether target is [ErrMissing].
func (Missing) Is(target error) bool { return target == ErrMissing }

// A Cause says why there is a gap.
type Cause string

// The causes of gaps.
const (
	Interrupted Cause = "interrupted" // the log was not archived, as after a long outage
	NewHistory  Cause = "new-history" // the cluster was restored, recovered or bootstrapped again
	Expired     Cause = "expired"     // retention kept an older chain, because it was the last verified
	Lost        Cause = "lost"        // segments are missing
)

// Describe returns the cause as a clause.
func (c Cause) Describe() string {
	switch c {
	case NewHistory:
		return "the cluster was restored or replaced"
	case Expired:
		return "the backups have expired"
	case Lost:
		return "segments are missing"
	default:
		return "the log was not archived"
	}
}

// A Gap lies between two restorable intervals. Before.To and After.From can be restored, but
// nothing between them.
type Gap struct {
	Before, After Interval
	Cause         Cause
}

// Duration returns the length of the gap.
func (g Gap) Duration() time.Duration { return time.Duration(g.After.From.Time - g.Before.To.Time) }

// Gaps returns the gaps within and between timelines, oldest first.
func (c *Catalog) Gaps() []Gap {
	var gaps []Gap
	var furthest Interval // of those seen so far, the one that ends last
	latest := map[string]Interval{}
	for i, in := range c.Intervals() {
		if previous, ok := latest[in.Timeline]; ok {
			gaps = append(gaps, c.gapBetween(previous, in))
		} else if i > 0 && c.separated(furthest, in) {
			gaps = append(gaps, c.gapBetween(furthest, in))
		}
		latest[in.Timeline] = in
		if i == 0 || comparePositions(in.To, furthest.To) > 0 {
			furthest = in
		}
	}
	return gaps
}

// separated reports whether the cluster may have had states after a and before b. Time alone does
// not tell, because it stands still after a clock has stepped back.
func (c *Catalog) separated(a, b Interval) bool {
	return b.From.Time > a.To.Time || c.sameHistory(a, b) && b.From.Revision > a.To.Revision+1
}

func (c *Catalog) sameHistory(a, b Interval) bool {
	return !c.Timeline(a.Timeline).History.Conflicts(c.Timeline(b.Timeline).History)
}

func (c *Catalog) gapBetween(a, b Interval) Gap {
	g, t := Gap{Before: a, After: b, Cause: Interrupted}, c.Timeline(a.Timeline)
	_, lost := t.lostAfter(a.To.Index)
	switch {
	case lost:
		g.Cause = Lost
	case t.expired(a.To.Index + 1):
		g.Cause = Expired
	case !c.sameHistory(a, b):
		g.Cause = NewHistory
	}
	return g
}
