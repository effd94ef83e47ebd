package sdk

import (
	"context"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

// errSilent is the cause with which a watchdog cancels a stream. The client then prefers other
// members.
var errSilent = clientinfo.ErrSilent

// watchdog detects a silent stream. After watchIdleTime it sends a probe, and after another
// progressTimeout it cancels the stream. It is armed only while the reader waits for a message.
type watchdog struct {
	probe  func()
	cancel context.CancelCauseFunc
	timer  *time.Timer

	mu struct {
		sync.Mutex
		armed, probed bool
	}
}

func newWatchdog(probe func(), cancel context.CancelCauseFunc) *watchdog {
	d := &watchdog{probe: probe, cancel: cancel}
	d.timer = time.AfterFunc(time.Hour, d.fire)
	d.timer.Stop()
	return d
}

func (d *watchdog) arm() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.armed, d.mu.probed = true, false
	d.timer.Reset(watchIdleTime)
}

func (d *watchdog) disarm() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.armed = false
	d.timer.Stop()
}

func (d *watchdog) fire() {
	if d.due() {
		// Probes do not overlap: the timer fires again only after progressTimeout.
		d.probe()
	}
}

// due reports whether to send a probe. If the last probe went unanswered, it cancels the stream
// instead.
func (d *watchdog) due() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case !d.mu.armed:
		return false
	case d.mu.probed:
		d.cancel(errSilent)
		return false
	}
	d.mu.probed = true
	d.timer.Reset(progressTimeout)
	return true
}
