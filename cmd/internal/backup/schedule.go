package backup

import (
	"slices"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/base/retry"
)

const (
	day = 24 * time.Hour
	// minLogForBase is the least amount of log that justifies a base before the daily one.
	minLogForBase = 64 << 20
	// pruneInterval is the time between prunes, unless the retention is shorter than ten of them.
	pruneInterval = time.Hour
)

// A task is a job of the maintainer.
type task int

const (
	noTask task = iota
	baseTask
	verifyTask
	pruneTask
)

// facts are what the schedule needs to know about the current timeline.
type facts struct {
	base      archive.Base // the newest
	unusable  bool         // the end of the timeline cannot be restored, or not with the current keys
	otherKeys bool         // the newest base is not for the current keys
	rekeyed   time.Time    // when the first base for the current keys was taken, if they have changed
	logSize   int64        // of the segments after the base
	changed   uint64       // the index of the last entry that was not bookkeeping
	// verifications are those of the timeline, oldest first.
	verifications []archive.Verification
}

// A schedule decides when to take a base, to verify and to prune.
type schedule struct {
	retain      time.Duration // 0 disables pruning
	verifyEvery time.Duration // 0 disables verification

	started time.Time
	tasks   [pruneTask + 1]struct {
		done      time.Time // the last success in this process
		notBefore time.Time
		attempts  int // consecutive attempts that did not help
	}
}

func newSchedule(now time.Time, cfg *Config) schedule {
	s := schedule{retain: cfg.Retain, started: now}
	if cfg.canVerify() {
		s.verifyEvery = day
		if cfg.VerifyWithin > 0 {
			s.verifyEvery = min(day, cfg.VerifyWithin/2)
		}
	}
	return s
}

// next returns the most urgent task that is due.
func (s *schedule) next(now time.Time, f facts) task {
	for _, t := range []struct {
		task task
		due  bool
	}{{baseTask, s.needsBase(now, f)}, {verifyTask, s.needsVerification(now, f)}, {pruneTask, s.needsPrune(now, f)}} {
		if t.due && !now.Before(s.tasks[t.task].notBefore) {
			return t.task
		}
	}
	return noTask
}

// finish records an attempt. A base counts as a success only if it made the timeline usable, so
// that storage which loses objects does not get one base after another.
func (s *schedule) finish(now time.Time, t task, ok bool) {
	state := &s.tasks[t]
	if ok {
		state.done, state.notBefore, state.attempts = now, time.Time{}, 0
		return
	}
	backoff := retry.Backoff{First: time.Second, Max: time.Minute}
	if t != baseTask || state.attempts >= 20 {
		backoff = retry.Backoff{First: 10 * time.Second, Max: time.Hour}
	}
	state.notBefore = now.Add(backoff.Delay(state.attempts))
	state.attempts++
}

// baseTime returns when the newest base was taken. The time in its name is the cluster's, whose
// clock may be wrong, so it serves only until this process has taken one.
func (s *schedule) baseTime(f facts) time.Time {
	if done := s.tasks[baseTask].done; !done.IsZero() {
		return done
	}
	if t := time.Unix(0, f.base.Time); t.Before(s.started) {
		return t
	}
	// Otherwise a runner that restarts daily would take no base while the name is in the future.
	for _, v := range f.verifications {
		if v.BaseIndex == f.base.Index && v.Time.Before(s.started) {
			return v.Time
		}
	}
	return s.started
}

// firstFailure returns the first of the verifications that have failed since the last success. A
// new base gets past a damaged object, but more of them are no remedy for a failure that recurs.
func (f facts) firstFailure() (first archive.Verification, ok bool) {
	for _, v := range slices.Backward(f.verifications) {
		if v.OK {
			break
		}
		first, ok = v, true
	}
	return first, ok
}

func (s *schedule) needsBase(now time.Time, f facts) bool {
	taken := s.baseTime(f)
	failure, failed := f.firstFailure()
	return f.unusable ||
		failed && failure.Time.After(taken) && !failure.Time.After(now) ||
		f.logSize > max(f.base.Size, minLogForBase) ||
		f.changed > f.base.Index && now.Sub(taken) >= day
}

func (s *schedule) needsVerification(now time.Time, f facts) bool {
	if s.verifyEvery == 0 || f.unusable {
		return false
	}
	last := s.tasks[verifyTask].done
	for _, v := range f.verifications {
		if v.Time.After(last) && !v.Time.After(now) {
			last = v.Time
		}
	}
	return now.Sub(last) >= s.verifyEvery || last.Before(f.rekeyed) && !f.rekeyed.After(now)
}

func (s *schedule) needsPrune(now time.Time, f facts) bool {
	return s.retain > 0 && !f.unusable && now.Sub(s.tasks[pruneTask].done) >= min(pruneInterval, s.retain/10)
}

// listingInterval returns the time between listings of an archive with the given number of objects.
// It grows with the archive, because S3 charges for each thousand names.
func listingInterval(objects int) time.Duration {
	return max(reviewInterval, time.Duration(objects)*10*time.Millisecond)
}
