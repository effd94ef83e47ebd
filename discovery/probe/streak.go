package probe

import "time"

// A check is stuck after stuckFailures consecutive failures, provided that they span enough time.
const (
	stuckFailures = 10
	// wrongAnswerTime applies to an application that is up, but answers wrongly.
	wrongAnswerTime = 10 * time.Second
	// slowStartTime applies to all other failures, which a starting application causes too.
	slowStartTime = 2 * time.Minute
)

// A streak counts consecutive events.
type streak struct {
	count int
	since time.Time
}

// extend adds an event to the streak, or ends the streak if happened is false.
func (s *streak) extend(happened bool, now time.Time) {
	switch {
	case !happened:
		*s = streak{}
	case s.count == 0:
		*s = streak{1, now}
	default:
		s.count++
	}
}

func (s *streak) outlasts(d time.Duration, now time.Time) bool {
	return s.count >= stuckFailures && now.Sub(s.since) >= d
}

// stuck reports whether the check has failed for longer than a slow start explains.
func (run *activeCheck) stuck(now time.Time) bool {
	return run.tracker.Failing() && (run.wrongAnswers.outlasts(wrongAnswerTime, now) || run.failures.outlasts(slowStartTime, now))
}
