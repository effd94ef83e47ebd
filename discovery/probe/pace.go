package probe

import (
	"time"

	"github.com/musterhq/muster/internal/registry"
)

// confirmGap is the time between probes that confirm a refused connection or a recovery from one.
const confirmGap = 200 * time.Millisecond

// A pacer decides when a check gets extra probes between its scheduled ones. It does no I/O. The
// zero value never asks for one.
//
// For example, with the default thresholds, for an application that crashes at 0 s and listens
// again at 2.5 s:
//
//	seconds  0.5      0.7      0.9       1.1  1.5  2.3  2.5
//	cause    hint     confirm  confirm   backoff        hint
//	result   refused  refused  refused   refused        good
//	status   passing  passing  critical  critical       passing
//
// Invariant: extra probes neither move the schedule nor make the check's Tracker fail. The Tracker
// thus fails no sooner than it would without them, and until it does, a failure is provisional.
type pacer struct {
	enabled bool
	// quickFall and quickRise are set unless the check asks for more results than its format's
	// default, which must then be an interval apart.
	quickFall, quickRise bool
	// suspectsTimeouts is set if one timeout may move traffic.
	suspectsTimeouts bool
}

// newPacer returns the pacer of a normalized check, so a default has one effect whether it is
// written or omitted.
func newPacer(c registry.Check) pacer {
	usualRise, usualFall := registry.DefaultRise, registry.DefaultFall
	if c.Consul {
		usualRise, usualFall = 1, 1
	}

	p := pacer{suspectsTimeouts: c.Fall <= usualFall && !c.Consul}
	switch c.Kind { //nolint:exhaustive // the other kinds do not call the application
	case registry.CheckHTTP, registry.CheckTCP, registry.CheckGRPC:
		p.enabled, p.quickFall, p.quickRise = true, c.Fall <= usualFall, c.Rise <= usualRise
		return p
	case registry.CheckUDP, registry.CheckExec:
		return p
	}
	return pacer{}
}

// crashed reports whether enough connections were refused to take the application out of traffic.
func (run *activeCheck) crashed() bool { return run.refusals >= run.check.Fall }

// serving reports whether the check's results allow traffic, regardless of flapping.
func (run *activeCheck) serving() bool { return run.tracker.Status().Serving() && !run.crashed() }

// countsRefusals reports whether a refusal would bring the check closer to an early failure. An
// application that starts with a healthy initial status keeps the usual time to begin listening.
func (run *activeCheck) countsRefusals() bool {
	t := run.tracker
	return run.pacer.quickFall && !run.crashed() && (t.Served() || !t.Status().Serving())
}

// noteRefusal updates the count of refusals. Only a good result ends an early failure.
func (run *activeCheck) noteRefusal(res Result, refused bool) {
	switch {
	case refused && run.countsRefusals():
		run.refusals++
	case res.Status.Serving() || !run.crashed():
		run.refusals = 0
	}
}

// wantsProbe reports whether the news that the check's listener has appeared or vanished is worth
// an extra probe.
func (run *activeCheck) wantsProbe(listening bool) bool {
	if listening {
		return !run.serving()
	}
	return run.countsRefusals()
}

// tracksExtra reports whether the Tracker gets the result of an extra probe. It gets only those
// that decide a recovery or the first success.
func (run *activeCheck) tracksExtra(res Result) bool {
	if t := run.tracker; t.Served() {
		return run.pacer.quickRise && !t.Status().Serving()
	}
	// By Consul's rules, Rise applies to the first success too.
	return res.Status.Serving() && (run.pacer.quickRise || !run.check.Consul)
}

// nextExtra returns the time until the next extra probe, or 0 if there is none.
func (run *activeCheck) nextExtra(res Result, refused bool) time.Duration {
	if refused && run.backoff == 0 {
		run.backoff = confirmGap
	}
	switch good := res.Status.Serving(); {
	case run.backoff == 0:
		return 0
	case good && run.serving():
		run.backoff = 0
		return 0
	case good && run.pacer.quickRise, refused && run.countsRefusals():
		return confirmGap
	case !good && !run.serving() && run.backoff < run.check.Interval:
		// An application that was taken out of traffic quickly must return quickly, even if its
		// listener cannot be watched or it needs a moment to get ready.
		run.backoff *= 2
		return run.backoff / 2
	}
	return 0
}
