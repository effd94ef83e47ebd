package rollout

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"
)

// CheckDelay outlasts the 35 s that a health check with default settings may need to fail.
const CheckDelay = 40 * time.Second

// maxWarmUp is how long a check may fail within a stage, however short the pause.
const maxWarmUp = 25 * time.Second

// pollsPerPause limits the calls of [Options.Failures], each of which reads whole services.
const pollsPerPause = 40

// lastingRemedy ends the reason for a withdrawal that did not wait for the end of the pause.
const lastingRemedy = "; if the program needs this long to apply a good value, use a pause of over four times that"

// A Verdict is the result of [Options.Health]. The zero Verdict lets the rollout continue.
type Verdict struct {
	// Veto, if set, is the reason to withdraw the offer.
	Veto string
	// Undecided is true if the checks may yet pass. The veto then applies only if the verdicts stay
	// undecided for [CheckDelay].
	Undecided bool
}

// health holds what a planner knows of the verdicts.
type health struct {
	passed int64 // the step that the last verdict allowed to end

	undecidedSince, recheck time.Time

	// failingSince holds when each result of [Options.Failures] first appeared.
	failingSince map[string]time.Time
	nextPoll     time.Time
}

// noteHealth records the verdict that a checkHealth action obtained for the given step.
func (p *planner) noteHealth(v Verdict, step int64, now time.Time) {
	since := cmp.Or(p.health.undecidedSince, now)
	switch {
	case v.Veto == "":
		p.health = health{passed: step}
	case v.Undecided && now.Sub(since) < CheckDelay:
		p.health = health{undecidedSince: since, recheck: now.Add(time.Second)}
	default:
		p.failure = cmp.Or(p.failure, v.Veto)
	}
}

// pollFailures passes the result of [Options.Failures] to the planner, if a poll is due. It leaves
// errors to the verdict at the stage's end.
func (p *planner) pollFailures(ctx context.Context, s Status) {
	if p.Failures == nil || time.Now().Before(p.health.nextPoll) {
		return
	}

	var failures map[string]string
	if p.mayVetoEarly(s) {
		failures, _ = p.Failures(ctx, s.Offer.ID)
	}
	p.noteFailures(failures, time.Now())
}

// mayVetoEarly reports whether a lasting failure ends the current stage. It does not while a template
// has the offer, because the template's command may restart the program.
func (p *planner) mayVetoEarly(s Status) bool {
	if p.contact == 0 || p.failure != "" || s.Offer == nil || s.Offer.Admitted+len(s.Offer.Successors) == 0 {
		return false
	}
	return !slices.ContainsFunc(s.Readers, func(r Reader) bool {
		// A template reports its file's path as its program, and other readers a name.
		return s.Offer.Admits(r.Rank) && strings.ContainsAny(r.Program, `/\`)
	})
}

// noteFailures fails the rollout if one check has been in every poll for longer than a warm-up
// and a quarter of a pause.
func (p *planner) noteFailures(failures map[string]string, now time.Time) {
	since := make(map[string]time.Time, len(failures))
	for _, check := range slices.Sorted(maps.Keys(failures)) {
		since[check] = cmp.Or(p.health.failingSince[check], now)
		if now.Sub(since[check]) > max(maxWarmUp, p.Pause/4) {
			p.failure = cmp.Or(p.failure, failures[check]+lastingRemedy)
		}
	}
	p.health.failingSince, p.health.nextPoll = since, now.Add(p.Pause/pollsPerPause)
}
