package replay

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/base/moment"
)

// ErrClock means that a wrong clock has left several revisions that a time may stand for.
var ErrClock = errors.New("a clock was wrong")

// A finding is the place of a time in an archive whose clock was wrong.
type finding struct {
	time     time.Time
	timeline string
	cut      cut
	revision int64   // at the cut; 0 if the time is before the archive
	player   *player // at the cut
	// outside, if not nil, says why the time cannot be restored. The cut is then the last place that
	// the archive has before it.
	outside error
}

// A search is the result of [moment.Locate] for one interval.
type search struct {
	archive.Interval
	*stamps
	least, most int
}

// allowForWrongClocks finds a time by the timestamps in the log. It returns nil if the moment is no
// time, or if no clock stepped back, because the names of the objects are then right.
func (r *reader) allowForWrongClocks(ctx context.Context, at moment.Moment, timeline string) (*finding, error) {
	if at.Time.IsZero() {
		return nil, nil
	}
	intervals := r.catalog.Intervals()
	if timeline != "" {
		t, err := r.catalog.Select(timeline)
		if err != nil {
			return nil, err
		}
		intervals = t.Intervals
	}
	var holders []archive.Interval
	var best search // the interval that holds the time, or else the last before it
	wrong, ns := false, moment.Nanos(at.Time)
	for _, in := range intervals {
		s, err := r.readStamps(ctx, in, ns)
		if err != nil {
			return nil, err
		}
		least, most, stepped := moment.Locate(s.spans, moment.Query{At: at.Time, Now: time.Now()})
		holds := most > 0 && (least < len(s.spans) || s.spans[least-1].End == ns)
		if least == 0 && most == 1 && len(holders) > 0 {
			holds = false // only the time of its first base is unknown, and that follows the holder
		}
		if holds || most > 0 && len(holders) == 0 {
			best = search{in, s, least, most}
		}
		wrong = wrong || stepped
		if holds {
			holders = append(holders, in)
		}
	}
	switch {
	case !wrong:
		return nil, nil
	case best.most == 0:
		return &finding{outside: fmt.Errorf("%v is %w; the first restorable point is revision %d", at, archive.ErrTooEarly, intervals[0].From.Revision)}, nil
	case len(holders) > 1 && holders[0].Timeline != best.Timeline:
		return nil, archive.RefuseAmbiguous(at, holders)
	case len(holders) > 1:
		return nil, refuseUncertain(at, holders[0].From.Revision, best.To.Revision)
	}
	f, err := r.settle(ctx, at, best)
	if err == nil && len(holders) == 0 {
		f.outside = refuseAfter(at, f, best.Interval == intervals[len(intervals)-1])
	}
	return f, err
}

// settle replays to both ends of a search's result, and fails unless they have the same revision.
func (r *reader) settle(ctx context.Context, at moment.Moment, s search) (*finding, error) {
	if s.least > 1 && s.least < len(s.starts) && s.unread[s.starts[s.least]] {
		s.least-- // the time is somewhere within that segment
	}
	p, err := r.replaySpans(ctx, s, s.most)
	if err == nil && s.least != s.most {
		last := p.at.Revision
		if p, err = r.replaySpans(ctx, s, max(s.least, 1)); err == nil && (p.at.Revision != last || s.least == 0) {
			return nil, refuseUncertain(at, p.at.Revision, last)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("cannot find %v: %w", at, err)
	}
	return &finding{time: at.Time, timeline: s.Timeline, cut: p.stop, revision: p.at.Revision, player: p}, nil
}

// replaySpans returns a player that has applied the first n spans of a search.
func (r *reader) replaySpans(ctx context.Context, s search, n int) (*player, error) {
	j := job{reader: r, timeline: r.catalog.Timeline(s.Timeline), end: s.To, stop: cut{index: s.To.Index + 1}}
	if n < len(s.starts) {
		j.stop = s.starts[n]
		j.end.Index = j.stop.index
	}
	var base archive.Base
	for _, b := range j.timeline.Bases {
		if s.From.Index <= b.Index && b.Index < j.stop.index {
			base = b
		}
	}
	return j.runFrom(ctx, base)
}

func refuseUncertain(at moment.Moment, first, last int64) error {
	return fmt.Errorf("%w, so the revision at %v is uncertain: give revision %d, revision %d or one between them; 'muster backup log --since %[3]d --until %[4]d' lists their changes",
		ErrClock, at, first, last)
}

// refuseAfter returns the error for a time after the interval that ends at f.
func refuseAfter(at moment.Moment, f *finding, isLast bool) error {
	why := archive.ErrGap
	if isLast {
		why = archive.ErrTooLate
	}
	end := archive.Position{Revision: f.revision, Time: f.player.stamp}
	return fmt.Errorf("cannot restore %v: it is %w; the last restorable point before it is %v", at, why, end)
}
