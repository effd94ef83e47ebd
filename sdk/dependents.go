package sdk

import (
	"context"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/protocol/pulse"
)

// A dependent is a stream or a call that the client ends when it leaves the member.
type dependent struct {
	cancel context.CancelCauseFunc
	began  time.Time
	// silence is how long the connection may be silent before a health check. If mayBePatient is
	// set, a patient client waits for pulse.Overdue instead.
	silence      time.Duration
	mayBePatient bool
	movable      bool // it is a stream that its owner opens again without a loss
	isCall       bool // it is a background call
	mayIdle      bool // it is a stream on which silence is normal
}

// dependents is a set that has a monitor goroutine while it is not empty.
type dependents struct {
	monitor sync.WaitGroup
	added   chan struct{} // wakes the monitor for a dependent that cannot wait for its next round

	mu struct {
		sync.Mutex
		all    map[*dependent]struct{}
		stop   context.CancelFunc // ends the monitor; nil while there are no dependents
		closed bool
	}
}

// add registers a dependent, and starts the monitor goroutine if there was none before.
func (s *dependents) add(root context.Context, d *dependent, monitor func(context.Context)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return
	}
	if s.mu.stop == nil {
		ctx, stop := context.WithCancel(root)
		s.mu.all, s.mu.stop = make(map[*dependent]struct{}), stop
		s.monitor.Go(func() { monitor(ctx) })
	}
	s.mu.all[d] = struct{}{}
	if d.silence < idleAfter {
		chanutil.Signal(s.added)
	}
}

func (s *dependents) remove(d *dependent) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.all, d)
	if len(s.mu.all) == 0 && s.mu.stop != nil {
		s.mu.stop()
		s.mu.stop = nil
	}
}

// nextCheck returns how long to wait before calling it again, or 0 if a health check is due. It
// also returns the time that the member has to answer the check. With ignoreIdle, only the
// dependents that expect data count.
func (s *dependents) nextCheck(silent time.Duration, patientClient, ignoreIdle bool) (delay, timeout time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delay, timeout = idleAfter, healthTimeout
	for d := range s.mu.all {
		limit := d.silence
		if d.mayBePatient && patientClient {
			limit = pulse.Overdue
		} else if d.mayIdle && ignoreIdle {
			continue
		}
		delay = min(delay, max(limit-silent, firstCheck-time.Since(d.began), 0))
		timeout = min(timeout, limit)
	}
	return delay, timeout
}

// end ends the dependents for which match returns true.
func (s *dependents) end(cause error, match func(*dependent) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for d := range s.mu.all {
		if match(d) {
			d.cancel(cause)
		}
	}
}

func (s *dependents) close() {
	s.mu.Lock()
	s.mu.closed = true
	if s.mu.stop != nil {
		s.mu.stop()
	}
	s.mu.Unlock()
	s.monitor.Wait()
}
