package probe

import (
	"time"

	"github.com/musterhq/muster/internal/registry"
)

// A check counts as flapping if it turns critical flapFalls times within flapWindow.
const (
	flapFalls  = 3
	flapWindow = 10 * time.Minute
)

// A damper keeps a flapping check critical until the check has been healthy for the duration in the
// field hold. It never delays a failure. The caller supplies the current time.
type damper struct {
	hold      time.Duration
	falls     [flapFalls]time.Time // the times of the latest failures, oldest first
	goodSince time.Time            // zero while critical
	flapping  bool
}

// suppress records s, the status that the tracker computed from the latest probe result. It reports
// whether the check must stay critical because it is flapping, even though s is healthy.
func (d *damper) suppress(s registry.Status, now time.Time) bool {
	if s.Serving() {
		if d.goodSince.IsZero() {
			d.goodSince = now
		}
		d.flapping = d.flapping && now.Sub(d.goodSince) < d.hold
		return d.flapping
	}
	if !d.goodSince.IsZero() {
		copy(d.falls[:], d.falls[1:])
		d.falls[flapFalls-1], d.goodSince = now, time.Time{}
		d.flapping = d.flapping || now.Sub(d.falls[0]) <= flapWindow
	}
	return false
}
