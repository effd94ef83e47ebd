package backupstatus

import "time"

// A Runner is what the cluster knows about the runner that a record names.
type Runner struct {
	Gone bool // the record's lease does not exist
	// GoneSince is when the lease ended. The zero time means too long ago to be known.
	GoneSince time.Time
}

// A Fault is a reason to report an archive.
type Fault int

// The faults. [Record.Late] returns the first three, and [Record.Unverified] the others.
const (
	None          Fault = iota
	Stopped             // no runner is running
	Failing             // the runner is failing or behind
	BaseFailing         // the log is being archived, but a base that is due cannot be taken
	VerifyFailed        // the last verification failed
	NeverVerified       // no verification has succeeded with the current keys
	VerifyOverdue       // the last verification is older than VerifyWithin
	HistoryLost         // objects were recently found to be missing or damaged
)

// LossPeriod is how long a loss of history, or a write of another cluster, is reported.
const LossPeriod = 24 * time.Hour

func (r *Record) lateAfter() time.Duration {
	if r.LateAfter <= 0 {
		return DefaultLateAfter
	}
	return r.LateAfter
}

func (r *Record) hasStopped(now time.Time, runner Runner) bool {
	return runner.Gone && (runner.GoneSince.IsZero() || now.Sub(runner.GoneSince) > r.lateAfter())
}

// Late reports why recent writes are not being backed up, and since when if that is known. A
// restart, a takeover or an outage that is shorter than r.LateAfter is no fault.
func (r *Record) Late(now time.Time, runner Runner) (fault Fault, since time.Time) {
	failing := !r.FailingSince.IsZero()
	switch {
	case r.hasStopped(now, runner) && failing:
		return Stopped, r.FailingSince
	case r.hasStopped(now, runner):
		return Stopped, runner.GoneSince
	case failing && now.Sub(r.FailingSince).Abs() > r.lateAfter(): // the runner's clock may be ahead
		return Failing, r.FailingSince
	case !r.BaseFailingSince.IsZero():
		return BaseFailing, r.BaseFailingSince
	}
	return None, time.Time{}
}

// HasLoss reports whether a loss of history is still to be reported.
func (r *Record) HasLoss(now time.Time) bool { return r.Loss != "" && now.Sub(r.Lost) < LossPeriod }

// IsShared reports whether a write of another cluster is still to be reported.
func (r *Record) IsShared(now time.Time) bool {
	return r.Sharing != "" && now.Sub(r.Shared) < LossPeriod
}

// Unverified reports why the archive is not known to be restorable, and since when.
func (r *Record) Unverified(now time.Time, runner Runner) (fault Fault, since time.Time) {
	first := r.FirstBackup
	if r.Rekeyed.After(first) {
		first = r.Rekeyed
	}
	switch {
	case !r.VerifyFailed.IsZero() && !r.Verified.After(r.VerifyFailed):
		return VerifyFailed, r.VerifyFailed
	case r.HasLoss(now):
		return HistoryLost, r.Lost
	case r.VerifyWithin <= 0:
	case !r.Verified.IsZero() && !r.Verified.Before(r.Rekeyed):
		if now.Sub(r.Verified) > r.VerifyWithin {
			return VerifyOverdue, r.Verified.Add(r.VerifyWithin)
		}
	case r.FirstBackup.IsZero():
	case !r.Verifying || r.hasStopped(now, runner) || now.Sub(first) > r.VerifyWithin:
		return NeverVerified, first
	}
	return None, time.Time{}
}
