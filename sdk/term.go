package sdk

import "time"

// A term computes the deadline and the renewal schedule of a session's lease. The caller supplies
// all times, as offsets on a clock that never stops, such as CLOCK_BOOTTIME.
//
// A member starts counting the TTL when it receives a renewal, which is after the client sent it.
// The lease therefore lasts at least one TTL from the time of sending. The deadline is a safety
// margin earlier than that.
type term struct {
	ttl      time.Duration
	deadline time.Duration
	next     time.Duration // when to send the next renewal
	failures int           // consecutive failed renewals
}

// margin returns the allowance for clock drift and for stopping the work that the lease protects.
func margin(ttl time.Duration) time.Duration {
	return min(max(ttl/10, 100*time.Millisecond), 3*time.Second)
}

// renewed records a successful renewal. The deadline moves backward only if the TTL has become
// shorter.
func (t *term) renewed(sent, ttl time.Duration) {
	if d := sent + ttl - margin(ttl); d > t.deadline || ttl < t.ttl {
		t.ttl, t.deadline = ttl, d
	}
	t.next = sent + t.ttl/3
	t.failures = 0
}

// The failed method handles a failed renewal. It schedules a retry with exponential backoff, which
// is capped at a sixth of the TTL.
func (t *term) failed(now time.Duration) {
	step := t.ttl / 6
	if t.failures < 5 {
		step = min(step, 50*time.Millisecond<<t.failures)
	}
	t.next = now + step
	t.failures++
}

// freshPart divides the TTL into the time for which a renewal counts as recent.
const freshPart = 20

// fresh reports whether the last successful renewal was sent recently.
func (t *term) fresh(now time.Duration) bool {
	return t.deadline+margin(t.ttl)-now >= t.ttl-t.ttl/freshPart
}

func (t *term) expired(now time.Duration) bool { return now >= t.deadline }

// attempt returns the timeout for a lease renewal that is sent now. The timeout is half of the TTL,
// which leaves time to try another member. It is shortened if it would extend beyond the deadline.
//
// In case this renewal is slow, the method also schedules a second one for a sixth of the TTL
// later.
func (t *term) attempt(now time.Duration) time.Duration {
	t.next = now + t.ttl/6
	return max(0, min(t.ttl/2, t.deadline-now))
}

// checkInterval returns how long to sleep before checking the deadline again. The interval is short
// because timers stop while the machine is suspended. If the deadline passes during a suspension,
// it is then noticed within the safety margin after the machine resumes.
func (t *term) checkInterval(now time.Duration) time.Duration {
	return max(0, min(t.deadline-now, margin(t.ttl)/2))
}
