package journal

import "github.com/musterhq/muster/internal/base/moment"

// A Range holds the revisions that the store may have had at some time, given that the cluster's
// clock was wrong. The revision is certain if First is Last. Members exchange it as JSON.
type Range struct {
	First int64 `json:"first"`
	Last  int64 `json:"last"`
	// Known is the number of revisions in the time index. The fullest index gives the best range.
	Known int64 `json:"known"`
}

// Bracket applies [moment.Locate] to the time index. If the clock never stepped back, or the time is
// before the index, it returns the zero Range, and [Journal.Locate] has the answer.
func (j *Journal) Bracket(q moment.Query) Range {
	spans := j.splitIndex(moment.Nanos(q.At))
	var r Range
	times := make([]moment.Span, len(spans))
	for i, s := range spans {
		times[i], r.Known = moment.Span{Start: s.start, End: s.end}, r.Known+s.last-s.first+1
	}
	least, most, stepped := moment.Locate(times, q)
	if !stepped || most == 0 {
		return Range{}
	}
	r.First, r.Last = spans[0].first-1, spans[most-1].last
	if least > 0 {
		r.First = spans[least-1].last
	}
	if most < len(spans) {
		r.Last = spans[most].first - 1 // the journal may have a gap here
	}
	return r
}

// splitIndex returns the spans that have timestamps of their own, none of which straddles at. If the
// exact times within a span are no longer kept, all of it counts as later than at.
func (j *Journal) splitIndex(at int64) []span {
	j.mu.Lock()
	defer j.mu.Unlock()
	spans := make([]span, 0, len(j.spans)+1)
	for _, s := range j.spans {
		if s.start == 0 {
			continue
		}
		if s.start <= at && at < s.end {
			if p := j.locateInLocked(s, at); p.AsOf.IsZero() {
				spans = append(spans, span{s.first, p.Rev, s.start, max(s.start, j.timeLocked(p.Rev))})
				s.first = p.Next
			}
			s.start = at + 1
		}
		spans = append(spans, s)
	}
	return spans
}
