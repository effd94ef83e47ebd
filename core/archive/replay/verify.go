package replay

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/vault"
)

// ErrFailed means that a verification found damage. [Report.Problems] has the details.
var ErrFailed = errors.New("the verification failed")

// VerifyOptions configures [Verify]. With the zero value, it verifies the whole archive.
type VerifyOptions struct {
	Timeline string         // as in [Options]
	Progress func(Progress) // as in [Options]
	// OnlyNew starts each timeline at its last verified base. It skips the timelines that were
	// verified to their end, unless that leaves none.
	OnlyNew bool
	// OnlyNewest starts each timeline at its newest base, as is needed after a change of keys. It
	// overrides OnlyNew.
	OnlyNewest bool
}

// A Report is the result of a verification.
type Report struct {
	Time            time.Time // when it ended
	Timelines       int
	Bases, Segments int // how many were intact
	BasesCompared   int // how many equalled the state replayed from the base before
	Commands        int64
	Checks          Checks
	// Problems name the damaged and missing objects. They hold no user data.
	Problems []error
	// Locked names the objects that the keys do not decrypt.
	Locked []error
	// Baseless names the newest timelines if they have no base. That need not be damage, because the
	// first base may be on its way, but no success is recorded.
	Baseless []error
	// Gaps are periods that cannot be restored. A gap as such is not a problem.
	Gaps []archive.Gap
	// MarkErr is why the result could not be recorded in the archive, as on read-only storage.
	MarkErr error
}

// Verify downloads and replays an archive, and records the result in it. It compares every hash
// check, and each base with the state that the replay has at the base's index.
//
// If there are problems, the error wraps [ErrFailed]. Any other error means that the verification
// could not be completed, and nothing is recorded; it wraps [vault.ErrKey] if a key is lacking,
// and [archive.ErrNoBase] if the newest timeline has no base.
func Verify(ctx context.Context, v *vault.Vault, o VerifyOptions) (Report, error) {
	r := &reader{vault: v, progress: o.Progress}
	defer r.finish()
	catalog, err := r.list(ctx, o.Timeline)
	for err == nil {
		var report Report
		var marks []archive.Verification
		if marks, err = r.verify(ctx, catalog, o, &report); err != nil {
			return report, err
		}
		if slices.ContainsFunc(report.Problems, func(err error) bool { return errors.Is(err, fs.ErrNotExist) }) {
			// An object that was listed is gone. If it has expired, start again without it.
			old := catalog
			if catalog, err = v.Catalog(ctx); err != nil || prunedSince(old, catalog) {
				continue
			}
		}
		err = report.conclude(ctx, v, marks, catalog.Verifications)
		return report, err
	}
	return Report{}, err
}

// prunedSince reports whether a prune may have deleted objects between two listings.
func prunedSince(old, now *archive.Catalog) bool {
	return slices.ContainsFunc(old.Timelines, func(before *archive.Timeline) bool {
		t := now.Timeline(before.Name)
		return t == nil || len(t.Pruned) > 0 && (len(t.Bases) < len(before.Bases) || len(t.Segments) < len(before.Segments) || !slices.Equal(t.Pruned, before.Pruned))
	})
}

// verify fills in the report and returns the markers to write.
func (r *reader) verify(ctx context.Context, c *archive.Catalog, o VerifyOptions, report *Report) (marks []archive.Verification, _ error) {
	timelines := c.Timelines
	if o.Timeline != "" {
		t, err := c.Select(o.Timeline)
		if err != nil {
			return nil, err
		}
		timelines = []*archive.Timeline{t}
	}
	if o.Timeline == "" {
		for _, m := range c.Vanished {
			report.Problems = append(report.Problems, m)
			marks = append(marks, archive.Verification{Timeline: m.Timeline, Reason: m.Error()})
		}
		for _, t := range c.Baseless() {
			report.Baseless = append(report.Baseless, t.NoBase())
		}
	}
	if !slices.ContainsFunc(timelines, func(t *archive.Timeline) bool { return len(t.Bases)+len(t.Missing) > 0 }) {
		if len(marks) > 0 {
			return marks, nil
		}
		return nil, archive.ErrEmpty
	}
	report.Gaps = slices.DeleteFunc(c.Gaps(), func(g archive.Gap) bool {
		return o.Timeline != "" && g.Before.Timeline != timelines[0].Name && g.After.Timeline != timelines[0].Name
	})
	var audits []*audit
	var newest *audit
	for _, t := range timelines {
		a, verified := &audit{reader: r, report: report, timeline: t, bases: t.Bases}, false
		if b, ok := t.NewestBase(); ok && o.OnlyNewest {
			a.bases, a.after = []archive.Base{b}, b.Index
		} else if o.OnlyNew {
			verified = a.skipVerified(c.Verifications)
		}
		if len(t.Bases) > 0 && (newest == nil || endOf(t).Time >= endOf(newest.timeline).Time) {
			newest = a
		}
		if !verified {
			audits = append(audits, a)
		}
	}
	if len(audits) == 0 {
		audits = append(audits, newest) // an idle cluster's backup can rot too
	}
	r.done, r.total = 0, 0
	for _, a := range audits {
		var size int64
		a.segments, size = segmentsBetween(a.timeline, a.after, math.MaxUint64)
		r.total += size
		for _, b := range a.bases {
			r.total += b.Size
		}
	}
	for _, a := range audits {
		report.Timelines++
		if err := a.run(ctx); err != nil {
			return nil, err
		}
		marks = append(marks, a.marks()...)
	}
	return marks, nil
}

// endOf returns the last restorable position of a timeline that has a base.
func endOf(t *archive.Timeline) archive.Position { return t.Intervals[len(t.Intervals)-1].To }

// skipVerified makes the audit start at the base of the last verified chain. It reports whether the
// timeline has nothing new.
func (a *audit) skipVerified(history []archive.Verification) bool {
	t := a.timeline
	if len(t.Bases) == 0 {
		return len(t.Missing) == 0
	}
	var last archive.Verification
	for _, v := range history {
		if v.OK && v.Timeline == t.Name && v.LastIndex >= last.LastIndex {
			last = v
		}
	}
	if !last.OK {
		return false
	}
	for i, b := range t.Bases {
		if b.Index == last.BaseIndex || b.Index < last.LastIndex {
			a.bases, a.after = t.Bases[i:], b.Index
		}
	}
	return last.LastIndex == endOf(t).Index
}

// conclude records the result, and returns the error for it.
func (r *Report) conclude(ctx context.Context, v *vault.Vault, marks, earlier []archive.Verification) error {
	r.Time = time.Now()
	// Markers are ordered by time, and one from a clock that was ahead must not hide this result.
	last := archive.LastResults(earlier)
	if len(r.Problems) == 0 && len(r.Locked) > 0 {
		return r.Locked[0]
	}
	if len(r.Baseless) > 0 {
		if len(r.Problems) == 0 {
			return fmt.Errorf("the newest changes cannot be verified or restored, so no result was recorded: %w", r.Baseless[0])
		}
		marks = slices.DeleteFunc(marks, func(m archive.Verification) bool { return m.OK })
	}
	// The newest marker of a timeline is its status, so failures come last.
	for _, ok := range []bool{true, false} {
		for _, m := range marks {
			if m.OK == ok && r.MarkErr == nil {
				r.Time = r.Time.Add(time.Nanosecond)
				if m.Time = r.Time; !m.Time.After(last[m.Timeline].Time) {
					m.Time = last[m.Timeline].Time.Add(time.Nanosecond)
				}
				last[m.Timeline] = m
				r.MarkErr = v.MarkVerified(ctx, m)
			}
		}
	}
	if len(r.Problems) > 0 {
		return fmt.Errorf("%w: %s", ErrFailed, summarize(r.Problems))
	}
	return nil
}

func summarize(problems []error) string {
	if len(problems) == 1 {
		return problems[0].Error()
	}
	return fmt.Sprintf("%d problems, the first of which is: %v", len(problems), problems[0])
}
