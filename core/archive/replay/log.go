package replay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/moment"
)

// LogOptions configures [Log].
type LogOptions struct {
	Timeline string         // as in [Options]
	Progress func(Progress) // as in [Options]
	// Since and Until limit the changes, unless they are zero. Both are inclusive.
	Since, Until moment.Moment
	// Change is called for each change, in order. Its error ends the log.
	Change func(Change) error
	// Break is called with a description of each place where changes are absent, or where another
	// timeline starts. Its error ends the log.
	Break func(text string) error
}

// Log replays the archive and reports the changes. It continues after gaps and damage; after
// damage, it then returns an error.
func Log(ctx context.Context, v *vault.Vault, o LogOptions) (Checks, error) {
	l := &logger{reader: &reader{vault: v, progress: o.Progress}, LogOptions: o}
	defer l.finish()
	catalog, err := v.Catalog(ctx)
	if err == nil {
		err = l.run(ctx, catalog)
	}
	if stop, ok := errors.AsType[callerError](err); ok {
		err = stop.error
	}
	if err == nil && len(l.problems) > 0 {
		err = fmt.Errorf("the log is incomplete: %w", errors.Join(l.problems...))
	}
	return l.checks, err
}

type logger struct {
	*reader
	LogOptions
	checks   Checks
	problems []error
}

// before reports whether the state at p precedes Since.
func (l *logger) before(p archive.Position) bool {
	return !l.Since.IsZero() && compare(p.Revision, time.Unix(0, p.Time), l.Since) < 0
}

// past reports whether no change after the state at p is wanted.
func (l *logger) past(p archive.Position) bool {
	return !l.Until.IsZero() && compare(p.Revision, time.Unix(0, p.Time), l.Until) >= 0
}

func (l *logger) breakf(format string, args ...any) error {
	return l.Break(fmt.Sprintf(format, args...))
}

func (l *logger) run(ctx context.Context, c *archive.Catalog) error {
	intervals, gaps := c.Intervals(), c.Gaps()
	if l.Timeline != "" {
		t, err := c.Select(l.Timeline)
		if err != nil {
			return err
		}
		intervals = t.Intervals
		gaps = slices.DeleteFunc(gaps, func(g archive.Gap) bool { return g.Before.Timeline != t.Name || g.After.Timeline != t.Name })
	}
	if len(intervals) == 0 {
		return archive.ErrEmpty
	}
	if from := intervals[0].From; !l.before(from) && (!l.Since.IsZero() || l.past(from)) {
		if err := l.breakf("the archive begins after %v", from); err != nil {
			return err
		}
	}
	var previous *archive.Interval
	for _, in := range intervals {
		var err error
		wanted := !l.past(in.From) && (!l.before(in.To) || l.Since.Revision != 0 && in == intervals[len(intervals)-1])
		if i := slices.IndexFunc(gaps, func(g archive.Gap) bool { return g.After == in }); i >= 0 {
			if g := gaps[i]; !l.past(g.Before.To) && !l.before(g.After.From) {
				err = l.breakf("gap from %v to %v: %s", g.Before.To, g.After.From, g.Cause.Describe())
			}
		} else if wanted && previous != nil && previous.Timeline != in.Timeline {
			err = l.breakf("timeline %s starts at %v; timeline %s ended at %v", in.Timeline, in.From, previous.Timeline, previous.To)
		}
		t := c.Timeline(in.Timeline)
		if err == nil && wanted {
			previous, err = &in, l.replay(ctx, t, in)
		}
		if err != nil {
			return err
		}
		for _, m := range t.Missing {
			if !m.Base && m.First <= in.To.Index+1 && in.To.Index < m.Last && !l.past(in.To) && !l.endsBefore(t, m) {
				l.problems = append(l.problems, m)
			}
		}
	}
	return nil
}

// endsBefore reports whether the log resumes after the missing segments before Since.
func (l *logger) endsBefore(t *archive.Timeline, m archive.Missing) bool {
	return slices.ContainsFunc(t.Bases, func(b archive.Base) bool { return b.Index >= m.Last && l.before(b.Position) })
}

// replay reports the changes of one interval. After damage, it resumes at the next base.
func (l *logger) replay(ctx context.Context, t *archive.Timeline, in archive.Interval) error {
	bases := slices.DeleteFunc(slices.Clone(t.Bases), func(b archive.Base) bool {
		return b.Index < in.From.Index || b.Index > in.To.Index || l.past(b.Position)
	})
	for len(bases) > 1 && l.before(bases[1].Position) {
		bases = bases[1:]
	}
	// A replay that starts again from an older base must not repeat changes.
	var reported, skip uint64
	j := job{reader: l.reader, timeline: t, target: l.Until, end: in.To}
	j.changed = func(index uint64, c Change) error {
		if index <= skip || !l.Since.IsZero() && compare(c.Revision, c.Time, l.Since) < 0 {
			return nil
		}
		reported = index
		return l.Change(c)
	}
	j.starting = func() { skip = reported }
	for len(bases) > 0 {
		p, err := j.runFrom(ctx, bases[0])
		if err == nil {
			l.checks.add(p.checker.Checks)
			return nil
		} else if !isDamage(err) {
			return cause(err)
		}
		last := bases[0].Position
		if o, ok := errors.AsType[*obstacle](err); ok && o.last.Index > last.Index {
			last = o.last
		}
		bases = slices.DeleteFunc(bases[1:], func(b archive.Base) bool { return b.Index < last.Index })
		next := in.To
		if len(bases) > 0 {
			next = bases[0].Position
		}
		l.problems = append(l.problems, cause(err))
		if err := l.breakf("gap from %v to %v: %v", last, next, cause(err)); err != nil {
			return err
		}
	}
	return nil
}
