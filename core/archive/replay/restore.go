package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/moment"
)

// Options configures a replay. The zero value is valid.
type Options struct {
	// Timeline, if not empty, selects a timeline by the start of its name.
	Timeline string
	// AnyCluster lets [Restore] choose among the timelines of several clusters. The caller must then
	// check whose state it got.
	AnyCluster bool
	// Progress, if not nil, is called often, on the caller's goroutine.
	Progress func(Progress)
}

// A Result is a state that a replay has reached.
type Result struct {
	View *machine.View
	Base archive.Base // where the replay started
	Time time.Time    // of the last command; see [Change.Time]
	// WrongClock is set if Time may not select this state again, because a clock was wrong.
	WrongClock bool
	Commands   int64 // how many were applied
	Checks     Checks

	next cut // the place before the first command that was not applied
}

// Restore returns the state at a moment, or the newest state if the moment is zero. The state at a
// revision is the one right after the command that created the revision.
//
// It never substitutes another moment. If the plan's base is unusable, it tries the older ones and
// reports that as a [Progress.Note].
func Restore(ctx context.Context, v *vault.Vault, at moment.Moment, o Options) (Result, error) {
	r := &reader{vault: v, progress: o.Progress}
	defer r.finish()
	var err error
	if r.catalog, err = r.list(ctx, o.Timeline); err != nil {
		return Result{}, err
	}
	if o.Timeline == "" && !o.AnyCluster {
		if err := r.catalog.CheckOneCluster(); err != nil {
			return Result{}, err
		}
	}

	for {
		if res, err := r.restore(ctx, at, o.Timeline); !errors.Is(err, errPruned) {
			return res, err
		}
	}
}

func (r *reader) restore(ctx context.Context, at moment.Moment, timeline string) (Result, error) {
	p, err := r.replayTo(ctx, at, timeline)
	if err != nil {
		return Result{}, err
	}
	switch {
	case at.Revision != 0 && p.at.Revision != at.Revision:
		return Result{}, fmt.Errorf("cannot restore %v: the cluster never had it, as happens when a restore advances the revision; the nearest point is %v", at, p.at)
	case at.Revision != 0 && p.commands == 0:
		r.notef("%v was created before the base %s, so the state includes any changes of users and leases up to that base", at, p.base.Name())
	}
	res := Result{View: p.machine.Publish(), Base: p.base, Time: time.Unix(0, p.stamp), Commands: p.commands, Checks: p.checker.Checks}
	res.next = p.next
	res.WrongClock = p.stop.index != 0 || p.stamp != p.at.Time || r.catalog.Timeline(p.base.Timeline).WrongClock(time.Now())
	return res, nil
}

// replayTo returns a player that has reached the moment.
func (r *reader) replayTo(ctx context.Context, at moment.Moment, timeline string) (*player, error) {
	found, err := r.allowForWrongClocks(ctx, at, timeline)
	switch {
	case err != nil:
		return nil, err
	case found != nil && found.outside != nil:
		return nil, found.outside
	case found != nil:
		return found.player, nil
	}
	plan, err := r.catalog.Plan(at, timeline)
	if err != nil {
		return nil, err
	}
	if timeline == "" && at.Revision == 0 {
		r.noteOtherHistory(plan)
	}
	p, err := job{reader: r, timeline: plan.Timeline, target: at, end: plan.End}.runFrom(ctx, plan.Base)
	if err != nil {
		return nil, fmt.Errorf("cannot restore %v: %w", at, err)
	}
	return p, nil
}

// noteOtherHistory names the plan's timeline if that of another history ended before it. The archive
// cannot tell a cluster that was replaced from one that is idle while a copy of it writes.
func (r *reader) noteOtherHistory(plan archive.Plan) {
	var other *archive.Timeline
	for _, t := range r.catalog.Timelines {
		if t.History.Conflicts(plan.Timeline.History) && len(t.Intervals) > 0 && endOf(t).Time <= plan.End.Time && (other == nil || endOf(t).Time >= endOf(other).Time) {
			other = t
		}
	}
	if other != nil {
		r.notef("the archive holds more than one history: chose timeline %s of history %v, which has the later changes; if a drill or another copy wrote it, use --timeline %s for history %v, which ends at %v",
			plan.Timeline.Name, plan.Timeline.History, other.Name, other.History, endOf(other))
	}
}

// A job replays a timeline up to a target.
type job struct {
	*reader
	timeline *archive.Timeline
	target   moment.Moment
	end      archive.Position // the end of the objects that hold the target
	// These are optional. The function starting is called before each attempt.
	stop     cut // see player
	starting func()
	changed  func(cut, Change) error
}

// An obstacle is the reason why a replay did not reach its target.
type obstacle struct {
	err  error
	last archive.Position // the last state that can be restored
}

func (o *obstacle) Error() string {
	return fmt.Sprintf("%v; the last restorable point before it is %v: choose it with --at", o.err, o.last)
}

func (o *obstacle) Unwrap() error { return o.err }

// runFrom replays from base or, if that base may be at fault, from an older one.
func (j job) runFrom(ctx context.Context, base archive.Base) (*player, error) {
	var first, previous error
	for _, b := range basesBefore(j.timeline, base) {
		if previous != nil && !errors.Is(previous, vault.ErrKey) {
			j.notef("%v; trying the older base %s", cause(previous), b.Name())
		}
		p, err := j.run(ctx, b)
		if err == nil {
			if errors.Is(previous, vault.ErrKey) {
				j.notef("%v", previous)
			}
			if previous != nil {
				j.notef("used the older base %s, whose log is unbroken up to the same moment", b.Name())
			}
			return p, nil
		}
		if o, ok := errors.AsType[*obstacle](err); ok && first != nil && !errors.Is(err, ErrMismatch) {
			return nil, &obstacle{fmt.Errorf("%w; and from the older base: %w", cause(first), o.err), o.last}
		} else if !isUnusable(err) || ok && !errors.Is(err, ErrMismatch) {
			return nil, err
		}
		first, previous = cmp.Or(first, err), err
		if errors.Is(err, vault.ErrKey) && b != base {
			break // the key is wrong, rather than one base's header damaged
		}
	}
	return nil, first
}

// cause strips the advice from an obstacle.
func cause(err error) error {
	if o, ok := errors.AsType[*obstacle](err); ok {
		return o.err
	}
	return err
}

// basesBefore returns base and the older bases of its interval, newest first.
func basesBefore(t *archive.Timeline, base archive.Base) []archive.Base {
	list := []archive.Base{base}
	for _, in := range t.Intervals {
		for _, b := range slices.Backward(t.Bases) {
			if b != base && in.From.Index <= b.Index && b.Index <= base.Index && base.Index <= in.To.Index {
				list = append(list, b)
			}
		}
	}
	return list
}

// run replays from one base. Errors after the base has been loaded are obstacles, unless they
// concern the storage.
func (j job) run(ctx context.Context, base archive.Base) (*player, error) {
	if j.starting != nil {
		j.starting()
	}
	p, err := j.start(ctx, base)
	if err != nil {
		return nil, err
	}
	if err := j.play(ctx, p); err != nil {
		return nil, err
	}
	if len(p.checker.doubts) > 0 {
		if settled, err := j.lookAhead(ctx, p); err != nil {
			return nil, err
		} else if !settled {
			return nil, &obstacle{p.mismatch(), p.agreed}
		}
		p.checker.settle(func(doubt) bool { return true })
	}
	return p, nil
}

// start loads a base. The replay continues from the index in the snapshot, whatever the name says.
func (j job) start(ctx context.Context, base archive.Base) (*player, error) {
	_, size := segmentsBetween(j.timeline, base.Index, j.end.Index)
	j.done, j.total = 0, base.Size+size
	m, err := j.loadBase(ctx, base)
	if err != nil {
		return nil, err
	}
	p := newPlayer(base, m, j.target)
	p.changed, p.stop = j.changed, j.stop
	if p.at != base.Position {
		if !j.target.IsZero() && compare(p.at.Revision, time.Unix(0, p.at.Time), j.target) > 0 {
			return nil, misnamed(base, p.at)
		}
		j.notef("%v", misnamed(base, p.at))
	}
	return p, nil
}

func misnamed(b archive.Base, inside archive.Position) error {
	return fmt.Errorf("%s: %w: it holds entry %d and %v, unlike its name", b.Name(), archive.ErrDamaged, inside.Index, inside)
}

// compare compares a state's revision or time with a moment that is not zero.
func compare(revision int64, t time.Time, m moment.Moment) int {
	if m.Revision != 0 {
		return cmp.Compare(revision, m.Revision)
	}
	return t.Compare(m.Time)
}

// play applies the log until p reaches the target. It also reads the other segments that hold any
// of the applied entries, because they must agree.
func (j job) play(ctx context.Context, p *player) error {
	var unread []part // damaged segments, which overlapping ones may replace
	var conflict *archive.Conflict
	start := p.at
	segments, _ := segmentsBetween(j.timeline, p.at.Index, j.end.Index)
	for part := range j.readLog(ctx, segments) {
		if part.First > p.at.Index+1 || p.reached && part.First > p.at.Index {
			break
		}
		if c, ok := errors.AsType[archive.Conflict](part.err); ok {
			if conflict == nil || c.Index < conflict.Index {
				conflict = &c
			}
		} else if isUnusable(part.err) || errors.Is(part.err, archive.ErrVersion) {
			unread = append(unread, part)
		} else if part.err != nil {
			return part.err
		}
		if err := p.applyAll(ctx, part); err != nil {
			return err
		}
	}
	if conflict != nil && conflict.Index <= p.at.Index {
		for _, s := range segments {
			if s.Last < conflict.Index && s.Last > start.Index {
				start = s.End()
			}
		}
		return &obstacle{*conflict, start}
	}
	if j.arrived(p) {
		for _, part := range unread {
			j.notef("%v; the replay did without it", part.err)
		}
		return nil
	}
	for _, part := range unread {
		if part.Last > p.at.Index {
			return &obstacle{part.err, p.at}
		}
	}
	return &obstacle{archive.Missing{Timeline: j.timeline.Name, First: p.at.Index + 1, Last: j.end.Index}, p.at}
}

// applyAll applies the entries of a part that follow p.at, up to the target.
func (p *player) applyAll(ctx context.Context, part part) error {
	for _, e := range part.entries {
		if p.reached || e.Index != p.at.Index+1 {
			continue
		}
		switch err := p.apply(ctx, e); {
		case errors.Is(err, ErrMismatch):
			return &obstacle{err, p.agreed}
		case errors.Is(err, ErrNewer), errors.Is(err, archive.ErrDamaged):
			return &obstacle{fmt.Errorf("%s: %w", part.Name(), err), p.at}
		case err != nil:
			return err
		}
	}
	return nil
}

// arrived reports whether p has the target's state.
func (j job) arrived(p *player) bool {
	if p.reached || p.at.Index >= j.end.Index || !j.target.Time.IsZero() && time.Unix(0, p.at.Time).Equal(j.target.Time) {
		return true
	}
	// A segment never ends with empty entries, so the last base may be ahead of the log.
	tip, _ := j.timeline.Tip()
	return p.at.Index >= tip.Last && p.at.Time >= j.end.Time && p.at.Revision >= j.end.Revision
}

// lookAhead reports whether the log after the target shows that the hash checks which p doubts came
// from a leader with a wrong state. It replays again, because p may have ended an entry early.
func (j job) lookAhead(ctx context.Context, p *player) (settled bool, _ error) {
	j.target, j.stop, j.changed, j.end.Index = moment.Moment{}, cut{}, nil, math.MaxUint64
	ahead, err := j.start(ctx, p.base)
	if err != nil {
		return false, err
	}
	segments, _ := segmentsBetween(j.timeline, ahead.at.Index, j.end.Index)
	for part := range j.readLog(ctx, segments) {
		if part.err != nil && !isUnusable(part.err) {
			return false, part.err
		}
		err := ahead.applyAll(ctx, part)
		if doubts := ahead.checker.doubts; ahead.at.Index >= p.at.Index && (len(doubts) == 0 || doubts[0].index > p.at.Index) {
			return true, nil
		}
		if err != nil || part.First > ahead.at.Index+1 {
			break
		}
	}
	return false, ctx.Err()
}
