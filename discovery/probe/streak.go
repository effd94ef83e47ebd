package probe

import "time"

// A check that gets no wrong answers is stuck after slowStartProbes scheduled probes in a row have
// failed, provided that they span slowStartTime.
const (
	slowStartProbes = 10
	slowStartTime   = 2 * time.Minute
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

// stuck reports whether the check's failures are more than a slow start explains. An application
// that answers wrongly has started, so it gets no more time than a running one.
func (run *activeCheck) stuck(now time.Time) bool {
	tooSlow := run.failures.count >= slowStartProbes && now.Sub(run.failures.since) >= slowStartTime
	return run.tracker.Failing() && (tooSlow || run.wrongAnswers.count >= run.check.Fall)
}
