package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/files/agefile"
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
	l := &logger{reader: &reader{vault: v, progress: o.Progress}, LogOptions: o, reported: map[string]uint64{}, breaks: map[string]bool{}}
	defer l.finish()
	var err error
	if l.catalog, err = l.list(ctx, o.Timeline); err == nil {
		err = l.replaceTimes(ctx)
	}
	if err == nil {
		err = l.run(ctx, l.catalog)
	}
	for errors.Is(err, errPruned) {
		l.checks, err = Checks{}, nil
		if len(l.reported) > 0 {
			err = l.Break(fmt.Sprint("changes may be omitted here, because ", errPruned))
		}
		if err == nil {
			err = l.run(ctx, l.catalog)
		}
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
	// A replay that starts again, from an older base or after a prune, must repeat nothing.
	reported map[string]uint64 // the index of the last change that was reported, by timeline
	breaks   map[string]bool
	// These refine Since and Until, if those are revisions that stand for times.
	first, last *finding
}

// replaceTimes replaces Since and Until by revisions if a clock was wrong, because the changes cannot
// then be selected by their timestamps.
func (l *logger) replaceTimes(ctx context.Context) (err error) {
	if l.first, err = l.allowForWrongClocks(ctx, l.Since, l.Timeline); err != nil {
		return err
	}
	if f := l.first; f != nil {
		l.Since, f.player = moment.Moment{Revision: f.revision}, nil
	}
	if l.last, err = l.allowForWrongClocks(ctx, l.Until, l.Timeline); err != nil {
		return err
	}
	if f := l.last; f != nil && f.revision == 0 {
		return f.outside
	} else if f != nil {
		l.Until, f.player = moment.Moment{Revision: f.revision}, nil
	}
	return nil
}

// selects reports whether a change, which is at the given place, lies between Since and Until.
func (l *logger) selects(at cut, c Change) bool {
	if f := l.first; f != nil && f.timeline == c.Timeline && at.before(f.cut) && !c.Time.Equal(f.time) {
		return false
	}
	if f := l.last; f != nil && f.timeline == c.Timeline && !at.before(f.cut) {
		return false
	}
	return (l.Since.IsZero() || compare(c.Revision, c.Time, l.Since) >= 0) && (l.Until.Revision == 0 || c.Revision <= l.Until.Revision)
}

// before reports whether the state at p precedes Since.
func (l *logger) before(p archive.Position) bool {
	return !l.Since.IsZero() && compare(p.Revision, time.Unix(0, p.Time), l.Since) < 0
}

// past reports whether no change after the state at p is wanted.
func (l *logger) past(p archive.Position) bool {
	return !l.Until.IsZero() && compare(p.Revision, time.Unix(0, p.Time), l.Until) >= 0
}

// beyond is like past, but allows for the changes of users and leases that follow the command that
// created the revision Until, and share that revision.
func (l *logger) beyond(p archive.Position) bool {
	return l.past(p) && (l.Until.Revision == 0 || p.Revision > l.Until.Revision)
}

func (l *logger) breakf(format string, args ...any) error {
	text := fmt.Sprintf(format, args...)
	if l.breaks[text] {
		return nil
	}
	l.breaks[text] = true
	return l.Break(text)
}

func (l *logger) addProblem(err error) {
	if !slices.ContainsFunc(l.problems, func(p error) bool { return p.Error() == err.Error() }) {
		l.problems = append(l.problems, err)
	}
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
		_, err := c.Plan(moment.Moment{}, l.Timeline) // it says why
		return err
	}
	omissions := l.omissions(c)
	if from := intervals[0].From; !l.before(from) && (!l.Since.IsZero() || l.past(from)) {
		if err := l.breakf("the archive begins after %v", from); err != nil {
			return err
		}
	}
	var previous *archive.Interval
	for _, in := range intervals {
		for ; len(omissions) > 0 && omissions[0].end <= in.From.Time; omissions = omissions[1:] {
			if err := l.omit(omissions[0]); err != nil {
				return err
			}
		}
		var err error
		wanted := !l.beyond(in.From) && (!l.before(in.To) || l.Since.Revision != 0 && in == intervals[len(intervals)-1])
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
		if errors.Is(err, vault.ErrKey) {
			return l.suggestSince(c.Timeline(intervals[len(intervals)-1].Timeline), err)
		} else if err != nil {
			return err
		}
		for _, m := range t.Missing {
			if !m.Base && m.First <= in.To.Index+1 && in.To.Index < m.Last && !l.past(in.To) && !l.endsBefore(t, m) {
				l.addProblem(m)
			}
		}
	}
	for _, o := range omissions {
		if err := l.omit(o); err != nil {
			return err
		}
	}
	if len(l.reported) == 0 && len(omissions) == 0 && !slices.ContainsFunc(intervals, func(in archive.Interval) bool { return !l.before(in.To) }) {
		return l.breakf("the archive ends at %v, which is before %v", intervals[len(intervals)-1].To, l.Since)
	}
	return nil
}

// suggestSince adds a remedy to the error for a lacking key, if the replay could start later.
func (l *logger) suggestSince(newest *archive.Timeline, err error) error {
	b, _ := newest.NewestBase()
	if errors.Is(err, agefile.ErrNeedsKey) || l.before(b.Position) || l.beyond(b.Position) || strings.Contains(err.Error(), b.Name()) {
		return err
	}
	return fmt.Errorf("%w; to skip the objects for older keys, start after a later base, such as the newest with --since %s", err, moment.Format(time.Unix(0, b.Time+1)))
}

// An omission is a part of the log that cannot be listed, because it has no base.
type omission struct {
	err    error
	end    int64 // the time at which it ends
	isLoss bool  // as opposed to a timeline that was abandoned before its first base
}

// omissions returns the omissions between Since and Until, oldest first.
func (l *logger) omissions(c *archive.Catalog) (list []omission) {
	baseless := c.Baseless()
	for _, t := range c.Timelines {
		tip, ok := t.Tip()
		if !ok || !strings.HasPrefix(t.Name, l.Timeline) {
			continue
		}
		add := func(err error, from, to archive.Position, isLoss bool) {
			if !l.past(from) && !l.before(to) {
				list = append(list, omission{err, to.Time, isLoss})
			}
		}
		if len(t.Bases) == 0 && !slices.ContainsFunc(t.Missing, func(m archive.Missing) bool { return m.Base }) {
			add(t.NoBase(), t.Segments[0].End(), tip.End(), slices.Contains(baseless, t))
		}
		for _, m := range t.Missing {
			if !m.Base || slices.ContainsFunc(t.Intervals, func(in archive.Interval) bool { return in.From.Index <= m.First && m.First <= in.To.Index }) {
				continue // an older base replaces it
			}
			var from archive.Position
			for _, s := range t.Segments {
				if s.Last <= m.First {
					from = s.End()
				}
			}
			to := tip.End()
			if i := slices.IndexFunc(t.Bases, func(b archive.Base) bool { return b.Index > m.First }); i >= 0 {
				to = t.Bases[i].Position
			}
			add(m, from, to, true)
		}
	}
	for _, m := range c.Vanished {
		if l.Timeline == "" && !slices.ContainsFunc(c.Intervals(), func(in archive.Interval) bool { return l.past(in.To) }) {
			list = append(list, omission{m, math.MaxInt64, true})
		}
	}
	slices.SortStableFunc(list, func(a, b omission) int { return cmp.Compare(a.end, b.end) })
	return list
}

func (l *logger) omit(o omission) error {
	if o.isLoss {
		l.addProblem(o.err)
	}
	return l.breakf("changes are omitted, because %v", o.err)
}

// endsBefore reports whether the log resumes after the missing segments before Since.
func (l *logger) endsBefore(t *archive.Timeline, m archive.Missing) bool {
	return slices.ContainsFunc(t.Bases, func(b archive.Base) bool { return b.Index >= m.Last && l.before(b.Position) })
}

// replay reports the changes of one interval. After damage, it resumes at the next base.
func (l *logger) replay(ctx context.Context, t *archive.Timeline, in archive.Interval) error {
	bases := slices.DeleteFunc(slices.Clone(t.Bases), func(b archive.Base) bool {
		return b.Index < in.From.Index || b.Index > in.To.Index || l.beyond(b.Position)
	})
	for len(bases) > 1 && l.before(bases[1].Position) {
		bases = bases[1:]
	}
	var skip uint64
	j := job{reader: l.reader, timeline: t, target: l.Until, end: in.To}
	if j.target.Revision != 0 && j.target.Revision < math.MaxInt64 {
		j.target.Revision++ // see beyond
	}
	j.changed = func(at cut, c Change) error {
		if at.index <= skip || !l.selects(at, c) {
			return nil
		}
		l.reported[t.Name] = at.index
		return l.Change(c)
	}
	j.starting = func() { skip = l.reported[t.Name] }
	for len(bases) > 0 {
		p, err := j.runFrom(ctx, bases[0])
		if err == nil {
			l.checks.add(p.checker.Checks)
			return nil
		}
		last := bases[0].Position
		o, ok := errors.AsType[*obstacle](err)
		if ok && o.last.Index > last.Index {
			last = o.last
		}
		if ok && l.past(last) && isUnusable(err) {
			return l.breakf("changes of users and leases after %v may be omitted: %v", last, cause(err))
		} else if !isDamage(err) {
			return cause(err)
		}
		bases = slices.DeleteFunc(bases[1:], func(b archive.Base) bool { return b.Index < last.Index })
		next := in.To
		if len(bases) > 0 {
			next = bases[0].Position
		}
		l.addProblem(cause(err))
		if err := l.breakf("gap from %v to %v: %v", last, next, cause(err)); err != nil {
			return err
		}
	}
	return nil
}
