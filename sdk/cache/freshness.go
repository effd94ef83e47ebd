package cache

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/saturate"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
)

const (
	// minSilence is a lower bound on how long a feed may go without a ping result before it counts
	// as stale. This can happen without any error, because pings stop while the process is
	// suspended.
	minSilence = 15 * time.Second
	// stuckAfter is how long a watch may stay behind the store without making progress. After that
	// time, all keys are loaded again.
	stuckAfter = 30 * time.Second
	// minLag is how long a watch may take to reach the revision that a ping reported. After that
	// time, the watch counts as lagging.
	minLag = 2 * time.Second
	// refusalMemory is longer than the SDK retries a refused watch. A new watch that has not failed
	// by then was accepted, although it may not respond while the store is idle.
	refusalMemory = 20 * time.Second
)

var errBehind = errors.New("the watch is behind the store")

// freshness tracks the age of a feed's mirror.
type freshness struct {
	rev      int64     // last revision committed to the mirror
	advanced time.Time // when rev last changed
	// epoch identifies the cluster that provided the last listing. It is nil before the first
	// listing.
	epoch *binding.Epoch

	feedOK, pingOK   bool
	feedErr, pingErr error
	confirmed        time.Time // when the mirror was last known to be current
	// refusal is set from when the server refuses the watch until the watch responds. Unlike
	// feedErr, it outlasts the next listing, which does not show that the watch works.
	refusal   error
	refusedAt time.Time

	// target is the revision that a ping reported at time targetAt, or 0 once the watch has reached
	// that revision. The field behind is set if the watch takes too long to reach it.
	target   int64
	targetAt time.Time
	behind   bool

	beatAt time.Time // when the watch last received a beat; see package pulse
	// breaks is pulse.State.Breaks as of the last beat or answered ping.
	breaks int
}

func (s *freshness) ok() bool {
	return s.feedOK && s.pingOK && !s.behind && s.epoch.Replaced() == nil
}

// confirm records that the mirror was current at the given time. It does nothing unless s.ok() is
// true.
func (s *freshness) confirm(at time.Time) {
	if s.ok() && at.After(s.confirmed) {
		s.confirmed = at
	}
}

// listed records that all keys were loaded, by a read that began at the given time.
func (s *freshness) listed(epoch *binding.Epoch, rev int64, start time.Time) {
	s.epoch, s.rev, s.advanced = epoch, rev, time.Now()
	s.feedOK, s.feedErr, s.target, s.behind = true, nil, 0, false
	s.pingOK, s.pingErr = true, nil
	s.confirm(start)
}

func (s *freshness) advance(rev int64) {
	s.rev, s.advanced = rev, time.Now()
	if s.target != 0 && rev >= s.target {
		s.target, s.behind = 0, false
		s.confirm(s.targetAt)
	}
}

// Staleness returns 0 while the mirror is known to be current. Otherwise it returns the time since
// the mirror was last known to be current. The mirror is not current in these cases, each of which
// a feed notices within two ping intervals:
//
//   - The store is unreachable.
//   - The store was restored, and the keys have not been loaded again yet.
//   - The watch is behind the store and fails to catch up.
func (f *Feed) Staleness() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	age := time.Since(f.mu.confirmed)
	if f.mu.ok() && age <= f.maxSilence() {
		return 0
	}
	return max(age, 1)
}

func (f *Feed) maxSilence() time.Duration { return max(3*f.cfg.PingInterval, minSilence) }

// suspendedLocked reports whether the feed has had neither a confirmation nor an error for too
// long, as after a suspension of the process. What the watch then receives may have waited in the
// socket for any length of time, so only a ping can confirm the mirror.
func (f *Feed) suspendedLocked() bool {
	return f.mu.ok() && time.Since(f.mu.confirmed) > f.maxSilence()
}

// Err returns the error that keeps the mirror from being current, or nil if none is known.
func (f *Feed) Err() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.mu.feedErr != nil:
		return f.mu.feedErr
	case f.mu.pingErr != nil:
		return f.mu.pingErr
	case f.mu.refusal != nil && time.Since(f.mu.refusedAt) < f.cfg.MaxBackoff+refusalMemory:
		return f.mu.refusal
	case f.mu.behind:
		return errBehind
	}
	return nil
}

func (f *Feed) lastConfirmed() time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.confirmed
}

// recordResponse records that the watch has responded. A response confirms that the mirror is up to
// date, unless the watch is still catching up.
func (f *Feed) recordResponse() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.refusal = nil
	if f.mu.target == 0 && !f.suspendedLocked() {
		f.mu.confirm(time.Now())
	}
}

func (f *Feed) recordFailure(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.feedOK, f.mu.feedErr = false, err
	if errors.Is(err, sdk.ErrWatchCanceled) {
		f.mu.refusal, f.mu.refusedAt = err, time.Now()
	}
}

func (f *Feed) rev() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.rev
}

// recordBeat treats a beat as the result of a ping. The watch is about to report rev as progress.
func (f *Feed) recordBeat(rev int64) {
	f.mu.Lock()
	if f.suspendedLocked() {
		f.mu.Unlock()
		return
	}
	before := f.mu.freshness
	f.mu.beatAt, f.mu.breaks = time.Now(), f.breaks()
	f.mu.Unlock()
	f.recordPing(&before, time.Now(), max(rev, before.rev), nil, func() {})
}

func (f *Feed) breaks() int {
	s, _ := pulse.Of(f.cfg.Client.Conn()).Current()
	return s.Breaks
}

// ping checks at intervals that the store is reachable. A watch alone cannot distinguish an idle store
// from an unreachable one.
func (f *Feed) ping(ctx context.Context) {
	for next := time.Now().Add(f.cfg.PingInterval); retry.Sleep(ctx, time.Until(next)); {
		next = f.check(ctx)
	}
}

// check reads the store's revision unless the member sends beats. It returns when it is next due.
func (f *Feed) check(ctx context.Context) (next time.Time) {
	f.mu.Lock()
	before, suspended := f.mu.freshness, f.suspendedLocked()
	f.mu.Unlock()
	start, interval := time.Now(), f.cfg.PingInterval
	overdue := before.beatAt.Add(saturate.Add(interval, pulse.Overdue-pulse.Interval))
	late := before.beatAt.Add(saturate.Mul(2, interval))
	if start.Before(overdue) {
		return overdue
	}

	var silence error
	if !before.beatAt.IsZero() && !suspended {
		silence = pulse.Of(f.cfg.Client.Conn()).Silence()
	}
	switch {
	case silence == nil:
		pingCtx, cancel := context.WithTimeout(ctx, interval)
		defer cancel()
		rev, err := f.cfg.Source.Revision(pingCtx)
		if ctx.Err() == nil {
			f.recordPing(&before, start, rev, err, f.Ask)
		}
	case f.breaks() != before.breaks && pulse.Of(f.cfg.Client.Conn()).Listening():
		f.checkNewStream(ctx, &before)
	case start.Before(late):
		return late
	default:
		if !errors.Is(silence, sdk.ErrUnavailable) {
			silence = fmt.Errorf("%w: %w", sdk.ErrUnavailable, silence)
		}
		f.recordPing(&before, start, 0, silence, nil)
	}
	return start.Add(interval)
}

// checkNewStream reads the store's revision once for a new stream that has had no beat. If the store was
// rolled back, that beat would never come.
func (f *Feed) checkNewStream(ctx context.Context, before *freshness) {
	start, breaks := time.Now(), f.breaks()
	rev, err := f.cfg.Source.Revision(clientinfo.Background(ctx, f.cfg.PingInterval))
	if err == nil {
		f.mu.Lock()
		f.mu.breaks = breaks
		f.mu.Unlock()
	}
	if ctx.Err() == nil {
		f.recordPing(before, start, rev, err, f.Ask)
	}
}

// recordPing records the result of a ping that began at the given time. The first argument is the
// feed's state at that time. recordPing calls ask if the watch has yet to reach rev.
func (f *Feed) recordPing(before *freshness, start time.Time, rev int64, err error, ask func()) {
	log := f.cfg.Logger
	f.mu.Lock()
	defer f.mu.Unlock()
	s := &f.mu.freshness
	if s.pingOK && err != nil && s.feedErr == nil {
		log.Warn("store is unreachable; serving cached data", "prefix", f.cfg.Prefix, "error", err)
	} else if !s.pingOK && err == nil {
		log.Info("store is reachable again", "prefix", f.cfg.Prefix)
	}
	s.pingOK, s.pingErr = err == nil, err
	if err != nil || !s.feedOK || s.epoch != before.epoch || s.epoch.Replaced() != nil {
		return
	}
	_, reportsProgress := f.cfg.Source.(clientSource)
	switch {
	case rev < before.rev && rev < s.rev:
		// A linearizable read returned an older revision than an earlier read, so the store was
		// rolled back without a new history ID. The watch would miss changes until the store
		// reached its old revision.
		log.Warn("the store's revision has decreased; listing the prefix again", "prefix", f.cfg.Prefix, "had_revision", before.rev, "revision", rev)
		s.feedOK = false
		chanutil.Signal(f.resync)
	case rev <= s.rev || !reportsProgress:
		s.confirm(start)
	case s.target == 0:
		s.target, s.targetAt = rev, start
		ask()
	case start.Sub(s.targetAt) >= stuckAfter && start.Sub(s.advanced) >= stuckAfter:
		log.Warn("the watch has stalled behind the store; listing the prefix again", "prefix", f.cfg.Prefix, "had_revision", s.rev, "revision", rev)
		chanutil.Signal(f.resync)
	default:
		s.behind = s.behind || start.Sub(s.targetAt) >= minLag
		ask()
	}
	if f.binding.Current().ID != s.epoch.ID {
		// the cluster now reports a history ID, as after a migration, and the mirror needs it
		chanutil.Signal(f.resync)
	}
}
