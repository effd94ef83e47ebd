package probe

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/registry"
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
	// Limit the saved deadline to one TTL from now, because the clock or the TTL may have changed.
	s.Deadline = now.Add(min(s.Deadline.Sub(now), ttl))
	for missed := 0; !s.Deadline.After(now); missed++ {
		if missed == run.tracker.fall {
			s.Deadline = now.Add(ttl)
			break
		}
		if run.tracker.Observe(registry.StatusCritical) {
			s.Status, s.Since = run.tracker.Status(), now
		}
		s.Last, s.At, s.Output = registry.StatusCritical, s.Deadline, run.expired(s.Output).Output
		s.Decided, s.Deadline = s.Decided || run.tracker.Failing(), s.Deadline.Add(ttl)
	}
	// If the check started with a serving status, treat that status as if it had been reported. It
	// stays valid until the deadline.
	s.Decided = s.Decided || s.Status.Serving()
	run.state = s
}

// expired returns the result of a missed deadline. last is the check's output until then.
func (run *activeCheck) expired(last string) Result {
	const text = "TTL expired"
	res := Result{Status: registry.StatusCritical}
	switch {
	case !run.check.Consul:
		res.Output = fmt.Sprintf("no status reported for %v", run.check.TTL)
	case last == "" || strings.HasPrefix(last, text):
		res.Output = cmp.Or(last, text)
	default:
		res.Output = text + " (last output before timeout follows): " + last
	}
	return res
}

// listen applies the status reports that a ttl check receives. Whenever the check's deadline passes
// without a report, it applies a critical result.
func (r *Runner) listen(ctx context.Context, run *activeCheck) {
	// No lock needed: only this goroutine writes run.state.
	timer := time.NewTimer(time.Until(run.state.Deadline))
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case res := <-run.reports:
			r.observe(run, res, true, false)
			run.applied <- struct{}{}
		case <-timer.C:
			r.observe(run, run.expired(run.state.Output), true, false)
		}
		timer.Reset(run.check.TTL)
	}
}
