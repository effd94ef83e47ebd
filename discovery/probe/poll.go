package probe

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/registry"
)

// poll probes at the check's interval, and in between when the check's pacer asks for it.
func (r *Runner) poll(ctx context.Context, run *activeCheck) {
	c := run.check
	// Run the first probe soon, so that the service gets traffic quickly. Run the later probes once
	// per interval, at a random offset within the interval.
	wait := time.Duration(r.cfg.Random() * float64(min(c.Interval, maxFirstDelay)))
	phase := time.Duration(r.cfg.Random() * float64(c.Interval))
	next := time.Now().Add(wait)
	if due := run.failedAt.Add(c.Interval); due.After(next) {
		// Failures count an interval apart, even across restarts, so the first probe is an extra one.
		next, phase = due, 0
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	watch := &listenerWatch{hints: make(chan bool, 1)}
	defer r.listeners.forget(watch)
	var changed <-chan struct{}
	for {
		decisive := false // the result counts even if the probe is an extra one
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-run.recheck:
			if decisive = c.Kind == registry.CheckContainer; !decisive && run.serving() {
				continue
			}
			run.backoff = confirmGap
		case <-changed:
			run.backoff = confirmGap
		case <-run.doubt:
			if !run.wantsProbe(false) {
				continue
			}
			run.backoff = confirmGap
		case listening := <-watch.hints:
			if !run.wantsProbe(listening) {
				continue
			}
			run.backoff = confirmGap
		}
		extra := time.Now().Before(next)
		wasUnrecognized := run.unrecognized
		res, dial, wrongAnswer := r.probe(ctx, run)
		if ctx.Err() != nil {
			return // the check was stopped, so the result is meaningless
		}
		changed = res.Changed
		if !extra {
			run.wrongAnswers.extend(wrongAnswer, time.Now())
		}
		wasCrashed := run.crashed()
		run.noteRefusal(res, dial.refused)
		track := !extra || decisive || run.tracksExtra(res)
		if track || wasCrashed || run.crashed() || run.unrecognized != wasUnrecognized {
			r.observe(run, res, track, dial.refused)
		}
		switch {
		case extra:
		case phase > 0:
			next, phase = r.align(next, phase, c.Interval), 0
		default:
			next = next.Add(c.Interval)
		}
		if now := time.Now(); next.Before(now) { // skip missed probes after a delay
			next = now
		}
		wait = time.Until(next)
		if run.pacer.enabled {
			r.listeners.follow(r.ctx, watch, dial) //nolint:contextcheck // all checks share its goroutine
			if gap := run.nextExtra(res, dial.refused); gap > 0 {
				wait = min(wait, gap)
			}
		}
		timer.Reset(wait)
	}
}

// probe runs one probe within the limit of concurrent probes, and updates run.timedOut. Its results
// are meaningless if ctx is done.
func (r *Runner) probe(ctx context.Context, run *activeCheck) (res Result, dial dialOutcome, wrongAnswer bool) {
	owner, slots := r.cfg.Owner(run.key), r.slots[run.check.Confined]
	leave, err := slots.Enter(ctx, owner)
	if err != nil {
		return res, dial, false
	}
	defer leave()
	var e evidence
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, evidenceKey{}, &e), run.check.Timeout)
	defer cancel()
	res = r.cfg.Probe(fairshare.WithUser(ctx, func(context.Context) string { return owner }), run.check)
	run.unrecognized = e.unrecognized.Load()
	deadline, _ := ctx.Deadline()
	switch {
	case res.Undecided:
	case res.Status.Serving():
		run.timedOut = false
	case !time.Now().Before(deadline):
		run.timedOut = run.pacer.suspectsTimeouts
	}
	if d := e.dial.Load(); d != nil && !res.Undecided {
		dial = *d
	}
	dial.refused = dial.refused || res.Refused
	return res, dial, e.wrongAnswer.Load()
}

// phases is the number of time slots in each check interval. All checks run their probes in these
// slots, so that the process wakes up less often. Waking an idle process costs more CPU than a
// probe does.
const phases = 5

// align returns the time of a check's second probe, which is at most one interval after the first.
// The phase argument is a random offset within the interval. align rounds it to a time grid that
// all checks share.
func (r *Runner) align(first time.Time, phase, interval time.Duration) time.Time {
	step := interval / phases
	return r.began.Add(first.Sub(r.began).Truncate(step) + phase.Truncate(step) + step)
}
