package probe

import (
	"time"

	"github.com/musterhq/muster/discovery"
)

// confirmGap is the time between probes that confirm a refused connection or a recovery from one.
const confirmGap = 200 * time.Millisecond

// A pacer decides when a check gets extra probes between its scheduled ones. It does no I/O. The
// zero value never asks for one.
//
// For example, with the default thresholds, for an application that crashes at 0 s and listens
// again at 2.5 s:
//
//	seconds  0.5      0.7      0.9       1.1  1.5  2.3  2.5   2.7
//	cause    hint     confirm  confirm   backoff        hint  confirm
//	result   refused  refused  refused   refused        good  good
//	status   passing  passing  critical  critical             passing
type pacer struct {
	enabled bool
	// quickFall and quickRise are set if the check leaves the threshold to its default. An explicit
	// threshold counts results that are an interval apart.
	quickFall, quickRise bool
}

// newPacer returns the pacer of a check that has not been normalized yet.
func newPacer(c discovery.Check) pacer {
	// Consul's checks get no extra probes, because their first failure can end sessions.
	connects := c.Kind == discovery.CheckHTTP || c.Kind == discovery.CheckTCP || c.Kind == discovery.CheckGRPC
	if c.Consul || !connects {
		return pacer{}
	}
	return pacer{enabled: true, quickFall: c.Fall == 0, quickRise: c.Rise == 0}
}

// wantsProbe reports whether the news that the check's listener has appeared or vanished is worth
// an extra probe.
func (run *activeCheck) wantsProbe(listening bool) bool {
	t := run.tracker
	switch failures := t.worse[critical]; {
	case failures == 0:
		return !listening
	case t.Failing():
		return listening
	default:
		// A failure has been counted, so the next one may have to wait for the interval.
		return listening || run.mayHurryFall()
	}
}

// mayHurryFall reports whether refusals may be confirmed in quick succession. An application that
// starts with a healthy initial status keeps the usual time to begin listening.
func (run *activeCheck) mayHurryFall() bool {
	t := run.tracker
	running := t.Served() && t.Status().Serving()
	starting := !t.Served() && !t.Status().Serving()
	return run.pacer.quickFall && (running || starting)
}

// counts reports whether the result of an extra probe counts. Failures other than refusals count
// only at the check's interval.
func (run *activeCheck) counts(res Result, refused bool) bool {
	t := run.tracker
	return res.Status.Serving() || refused && (t.worse[critical] == 0 || t.Failing() || run.mayHurryFall())
}

// nextExtra returns the time until the next extra probe, or 0 if there is none.
func (run *activeCheck) nextExtra(res Result, refused bool) time.Duration {
	t := run.tracker
	if refused && run.backoff == 0 {
		run.backoff = confirmGap
	}
	switch {
	case run.backoff == 0:
		return 0
	case res.Status.Serving() && t.Status().Serving():
		run.backoff = 0
		return 0
	case res.Status.Serving() && run.pacer.quickRise:
		return confirmGap
	case refused && !t.Failing() && run.mayHurryFall():
		return confirmGap
	case !res.Status.Serving() && !t.Status().Serving() && run.backoff < run.check.Interval:
		// An application that was taken out of traffic quickly must return quickly, even if its
		// listener cannot be watched or it needs a moment to get ready.
		run.backoff *= 2
		return run.backoff / 2
	}
	return 0
}
