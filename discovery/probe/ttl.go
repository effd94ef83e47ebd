package probe

import (
	"context"
	"fmt"
	"time"

	"github.com/musterhq/muster/discovery"
)

// initTTL sets the first deadline of a ttl check that is not running yet. If s is the earlier state
// of a ttl check, the check keeps that deadline, and fails at once if it has passed.
func (run *activeCheck) initTTL(s State) {
	now, ttl := time.Now(), run.check.TTL
	run.state.Deadline = now.Add(ttl)
	if s.Deadline.IsZero() {
		return
	}
	run.tracker.status, run.tracker.served = s.Status, s.Served
	s.Deadline = now.Add(min(s.Deadline.Sub(now), ttl)) // the clock or the TTL may have changed
	for missed := 0; !s.Deadline.After(now); missed++ {
		if missed == run.tracker.fall {
			s.Deadline = now.Add(ttl)
			break
		}
		if run.tracker.Observe(discovery.StatusCritical) {
			s.Status, s.Since = run.tracker.Status(), now
		}
		s.Last, s.At, s.Output = discovery.StatusCritical, s.Deadline, expired(ttl).Output
		s.Decided, s.Deadline = s.Decided || run.tracker.Failing(), s.Deadline.Add(ttl)
	}
	// Like a report, an initial status is valid until its deadline.
	s.Decided = s.Decided || s.Status.Serving()
	run.state = s
}

func expired(ttl time.Duration) Result {
	return Result{Status: discovery.StatusCritical, Output: fmt.Sprintf("no status reported for %v", ttl)}
}

// listen applies the reports of a ttl check, and a critical result whenever its deadline passes.
func (r *Runner) listen(ctx context.Context, run *activeCheck) {
	timer := time.NewTimer(time.Until(run.state.Deadline)) // only this goroutine writes the state
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case res := <-run.reports:
			r.observe(run, res)
			run.applied <- struct{}{}
		case <-timer.C:
			r.observe(run, expired(run.check.TTL))
		}
		timer.Reset(run.check.TTL)
	}
}
