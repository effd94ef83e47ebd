package journal

import (
	"slices"
	"sort"
	"time"

	"github.com/musterhq/muster/internal/base/moment"
)

const (
	// Resolution is the longest time that one span of the time index covers.
	Resolution = 10 * time.Second
	// maxSpans bounds the index to 2 MiB, which is seven days if the cluster is never idle.
	maxSpans = 1 << 16
	// maxSkew is how far a timestamp may be ahead of the cluster's clock and still be believed.
	maxSkew = time.Minute
)

// A span is an element of the time index: the consecutive revisions from first to last, which were
// written from start to end. Time does not go backwards within a span.
//
// If start is 0, the span stands for a checkpoint. It has one revision, which was written at or
// before end.
type span struct {
	first, last int64
	start, end  int64
}

// indexLocked adds a revision to the time index.
func (j *Journal) indexLocked(rev, unixNano int64) {
	if n := len(j.spans); n > 0 {
		s := &j.spans[n-1]
		if rev == s.last+1 && s.last != j.origin && s.start != 0 && unixNano >= s.end && unixNano-s.start < int64(Resolution) {
			s.last, s.end = rev, unixNano
			return
		}
	}
	j.addSpanLocked(span{rev, rev, unixNano, unixNano})
}

// addSpanLocked appends s, unless the index already reaches its revisions.
func (j *Journal) addSpanLocked(s span) {
	n := len(j.spans)
	switch {
	case n > 0 && s.first <= j.spans[n-1].last:
		return
	case n == maxSpans:
		j.spans = slices.Delete(j.spans, 0, maxSpans/32)
	case n == cap(j.spans):
		j.spans = append(make([]span, 0, min(max(2*n, 16), maxSpans)), j.spans...)
	}
	j.spans = append(j.spans, s)
}

// Begin records that the cluster was created or restored at the given time, with the revision rev.
func (j *Journal) Begin(rev, unixNano int64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.origin = rev
	j.addSpanLocked(span{rev, rev, unixNano, unixNano})
}

// SkipTo records that the member loaded a checkpoint at the revision rev, in which no command is
// later than maxTime.
func (j *Journal) SkipTo(rev, maxTime int64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.addSpanLocked(span{rev, rev, 0, maxTime})
}

// A Place is what one journal knows about the store's revision at some time. The revision is
// certain if Next is Rev+1. Members exchange it as JSON.
type Place struct {
	Rev  int64 `json:"rev,omitempty"`  // a revision that had been written by then, or 0
	Next int64 `json:"next,omitempty"` // a revision that had not, or 0
	// AsOf is set if only the time index covers the time. Rev was the store's revision when
	// the clock showed AsOf, which is at most [Resolution] earlier.
	AsOf time.Time `json:"as_of,omitzero"`
	// Began is set if the time is before the cluster was created or restored, which was at Began.
	Began time.Time `json:"began,omitzero"`
	// Repeated is set if the clock was later set back, and showed the time again.
	Repeated bool `json:"repeated,omitempty"`
}

// Locate finds the last revision before the cluster's clock first passed t, which is the same as
// selecting by the running maximum of the timestamps.
//
// Timestamps that are well after now came from a wrong clock, and count as unknown. Otherwise one
// such timestamp would hide all later revisions.
func (j *Journal) Locate(t, now time.Time) (p Place) {
	// Holding the lock is acceptable: a scan of a full index takes about 0.1 ms.
	j.mu.Lock()
	defer j.mu.Unlock()
	at, horizon := moment.Nanos(t), moment.Nanos(now.Add(maxSkew))
	for i, s := range j.spans {
		if s.end <= at {
			p.Rev = s.last
			continue
		}
		if s.end > horizon {
			continue
		}
		switch {
		case s.start == 0:
			return p
		case s.start > at && s.first == j.origin:
			return Place{Next: s.first, Began: time.Unix(0, s.start).UTC()}
		case s.start > at:
			p.Next = s.first
		default:
			p = j.locateInLocked(s, at)
		}
		p.Repeated = slices.ContainsFunc(j.spans[i+1:], func(s span) bool { return s.start != 0 && s.start <= at })
		return p
	}
	return p
}

// locateInLocked locates a time that is at or after the start of s, and before its end.
func (j *Journal) locateInLocked(s span, at int64) Place {
	// Revisions that were dropped have the time 0, and precede the others.
	next := s.first + int64(sort.Search(int(s.last-s.first), func(i int) bool { return j.timeLocked(s.first+int64(i)) > at }))
	if j.timeLocked(next-1) != 0 && j.timeLocked(next) > at || s.last == s.first+1 {
		return Place{Rev: max(next-1, s.first), Next: max(next, s.first+1)}
	}
	return Place{Rev: s.first - 1, Next: s.last, AsOf: time.Unix(0, s.start-1).UTC()}
}

// timeLocked returns the timestamp of a revision, or 0.
func (j *Journal) timeLocked(rev int64) int64 {
	if p := j.pageLocked(rev); p != nil {
		return p.entries[rev-p.first].time
	}
	return 0
}

// WrittenBy returns the time of a revision. If only the time index has the revision, the result is
// up to [Resolution] later. If neither has it, the result is the time of a later revision.
func (j *Journal) WrittenBy(rev int64) (t time.Time, ok bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if at := j.timeLocked(rev); at != 0 {
		return time.Unix(0, at).UTC(), true
	}
	if w, ok := findWrite(j.authors.writes, rev); ok {
		return w.Time, true
	}

	i := sort.Search(len(j.spans), func(i int) bool { return j.spans[i].last >= rev })
	if i == len(j.spans) || j.spans[i].end == 0 {
		return time.Time{}, false
	}
	return time.Unix(0, j.spans[i].end).UTC(), true
}

// Reach returns the earliest time from which the journal can locate every time, at a revision of
// at least oldest. It returns the zero time if there is none.
func (j *Journal) Reach(oldest int64) time.Time {
	j.mu.Lock()
	defer j.mu.Unlock()
	i := len(j.spans) - 1
	if i < 0 || j.spans[i].last < oldest {
		return time.Time{}
	}
	for i > 0 && j.spans[i-1].last == j.spans[i].first-1 && j.spans[i-1].last >= oldest && j.spans[i].start != 0 {
		i--
	}
	s := j.spans[i]
	if at := j.timeLocked(max(s.first, oldest)); at != 0 {
		return time.Unix(0, at).UTC()
	}
	return time.Unix(0, s.end).UTC()
}
