package archive

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/moment"
)

// stalls returns the times at which the names of the segments stand still while the revision rises.
// That happens after the clock has stepped back.
func (t *Timeline) stalls() map[int64]bool {
	stalls := map[int64]bool{}
	for i := 1; i < len(t.Segments); i++ {
		if a, b := t.Segments[i-1], t.Segments[i]; b.First > a.Last && b.Revision > a.Revision && b.Time == a.Time {
			stalls[b.Time] = true
		}
	}
	return stalls
}

// WrongClock reports whether the names of the objects show that a clock was wrong.
func (t *Timeline) WrongClock(now time.Time) bool {
	return time.Unix(0, t.end().Time).Sub(now) > moment.Drift || len(t.stalls()) > 0
}

// Expire is like [Catalog.Prune] for the period retain before now, but allows for the names of bases
// that a wrong clock has made too early or too late.
func (c *Catalog) Expire(current string, now time.Time, retain time.Duration) Pruning {
	cutoff, stalls := now.Add(-retain), map[string]map[int64]bool{}
	for _, t := range c.Timelines {
		stalls[t.Name] = t.stalls()
	}
	return c.prune(current, cutoff, func(b Base) bool {
		switch taken := time.Unix(0, b.Time); {
		case taken.After(now): // it was taken before it, or a later one, was verified
			return slices.ContainsFunc(c.Verifications, func(v Verification) bool {
				return v.Timeline == b.Timeline && v.BaseIndex >= b.Index && v.Time.Before(cutoff)
			})
		case stalls[b.Timeline][b.Time]: // it was taken before the names moved on
			return slices.ContainsFunc(c.Timeline(b.Timeline).Segments, func(s Segment) bool { return s.Time > b.Time && time.Unix(0, s.Time).Before(cutoff) })
		default:
			return taken.Before(cutoff)
		}
	})
}
