package probe

import "github.com/musterhq/muster/internal/registry"

// A Tracker turns check results into a status. The status depends only on the sequence of results.
//
// For example, with rise 2 and fall 3, where P is passing, W is warning and C is critical:
//
//	results  C P C C P P C W C C C P W
//	status   C P P P P P P P W W C C W
//
// The first P counts at once, because it is the first good result. Three results of W or worse in a
// row (C W C) change the status to W. The third C in a row changes it to C. Two results of W or
// better in a row (P W) change it back to W.
type Tracker struct {
	rise, fall int
	status     registry.Status
	served     bool
	// worse[l] counts how many of the most recent results in a row were at health level l or worse.
	// better[l] is the same count for level l or better.
	worse, better [levels]int
	// consul and warnAfter are the fields Consul and WarnAfter of the check.
	consul    bool
	warnAfter int
}

const (
	passing = iota
	warning
	critical
	levels
)

var levelStatus = [levels]registry.Status{registry.StatusPassing, registry.StatusWarning, registry.StatusCritical}

func level(s registry.Status) int {
	switch s {
	case registry.StatusPassing:
		return passing
	case registry.StatusWarning:
		return warning
	default:
		return critical
	}
}

// NewTracker returns a Tracker whose status is critical. Values of rise and fall below 1 count as 1.
func NewTracker(rise, fall int) *Tracker {
	return &Tracker{rise: max(1, rise), fall: max(1, fall), status: registry.StatusCritical}
}

// Status returns the current status: passing, warning or critical.
func (t *Tracker) Status() registry.Status { return t.status }

// Served reports whether any result has been good. Until then, the service may still be starting.
func (t *Tracker) Served() bool { return t.served }

// Failing reports whether the last t.fall results were all critical.
func (t *Tracker) Failing() bool { return t.worse[critical] >= t.fall }

// Observe records a result and reports whether the status changed.
func (t *Tracker) Observe(result registry.Status) bool {
	got := level(result)
	for l := range levels {
		if got >= l {
			t.worse[l]++
		} else {
			t.worse[l] = 0
		}
		if got <= l {
			t.better[l]++
		} else {
			t.better[l] = 0
		}
	}
	now := level(t.status)
	if t.consul {
		t.followConsul(got)
		return level(t.status) != now
	}
	next := now
	for l := critical; l > now; l-- {
		if t.worse[l] >= t.fall {
			next = l
			break
		}
	}
	for l := range now {
		if t.better[l] >= t.rise {
			next = l
			break
		}
	}
	if !t.served && got < critical {
		t.served, next = true, got
	}
	t.status = levelStatus[next]
	return next != now
}

// followConsul sets the status by Consul's rules, in which a warning counts as a success.
func (t *Tracker) followConsul(got int) {
	switch {
	case t.better[warning] >= t.rise:
		t.served, t.status = true, levelStatus[got]
	case t.Failing():
		t.status = registry.StatusCritical
	case t.warnAfter > 0 && t.worse[critical] >= t.warnAfter && t.status == registry.StatusPassing:
		t.status = registry.StatusWarning
	}
}
