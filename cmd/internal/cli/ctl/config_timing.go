package ctl

import (
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/registry"
)

const (
	// maxAwaitedCheck is the longest time to fail that the default pause outlasts.
	maxAwaitedCheck = 5 * time.Minute
	// checkMargin allows for a check's result to reach the registry.
	checkMargin = 5 * time.Second
)

// A serviceTiming says how long a service's checks may need to fail.
type serviceTiming struct {
	name string
	slow map[string]time.Duration // by check ID, on the slowest instance
	// awaited is the longest of all instances' times within maxAwaitedCheck.
	awaited time.Duration
	// unrecorded is true if an instance has checks but no timing. Only slow probing checks record
	// one.
	unrecorded bool
}

func timingOf(name string, instances map[registry.Ref]sighting) serviceTiming {
	t := serviceTiming{name: name, slow: make(map[string]time.Duration)}
	for _, s := range instances {
		if !s.checked() {
			continue
		}
		t.unrecorded = t.unrecorded || len(s.health.FailSeconds) == 0
		for id, seconds := range s.health.FailSeconds {
			d := time.Duration(seconds) * time.Second
			t.slow[id] = max(t.slow[id], d)
			if d <= maxAwaitedCheck {
				t.awaited = max(t.awaited, d)
			}
		}
	}
	return t
}

func defaultPause(timings []serviceTiming) time.Duration {
	pause := rollout.CheckDelay
	for _, t := range timings {
		pause = max(pause, t.awaited+checkMargin)
	}
	return pause
}

// explain says which checks can veto within the pause.
func (t serviceTiming) explain(v *invocation, pause time.Duration) {
	for _, id := range slices.Sorted(maps.Keys(t.slow)) {
		if d := t.slow[id]; pause <= d {
			v.notef("Warning: the check %s of %s needs --pause %v to veto the value.\n", id, t.name, d+checkMargin)
		} else {
			v.notef("The check %s of %s may need %v to fail, and each stage lasts %v.\n", id, t.name, d, pause)
		}
	}

	switch {
	case !t.unrecorded:
	case pause < rollout.CheckDelay:
		v.notef("Warning: with default settings, the checks of %s need --pause %v to veto the value.\n",
			t.name, rollout.CheckDelay)
	default:
		v.notef("The checks of %s must fail within %v. A slower one needs a --pause above "+
			"interval * fall + timeout, such as 100s for an interval of 30s.\n", t.name, pause)
	}
}
