package probe

import "time"

// A check that gets no wrong answers is stuck after slowStartProbes scheduled probes in a row have
// failed, provided that they span slowStartTime.
const (
	slowStartProbes = 10
	slowStartTime   = 2 * time.Minute
)

// Some servers answer wrongly for a few seconds while they start. A check that gets wrong answers is
// therefore stuck only after wrongAnswerProbes of them that span wrongAnswerTime.
const (
	wrongAnswerProbes = 3
	wrongAnswerTime   = 10 * time.Second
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

func (s *streak) outlasts(count int, d time.Duration, now time.Time) bool {
	return s.count >= count && now.Sub(s.since) >= d
}

// stuck reports whether the check's failures are more than a slow start explains.
func (run *activeCheck) stuck(now time.Time) bool {
	return run.tracker.Failing() &&
		(run.failures.outlasts(slowStartProbes, slowStartTime, now) || run.wrongAnswers.outlasts(wrongAnswerProbes, wrongAnswerTime, now))
}
