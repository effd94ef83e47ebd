package sdk

import "time"

// term computes the deadline and renewal schedule of a session's lease. Its times are offsets on a
// clock that never stops, such as CLOCK_BOOTTIME, and are supplied by the caller.
//
// A member counts the TTL from the receipt of a renewal, which is after the client sent it. The
// lease therefore lasts at least until sent + ttl, and deadline is a safety margin before that.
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

// failed schedules the retry of a failed renewal, with exponential backoff up to a sixth of the
// TTL.
func (t *term) failed(now time.Duration) {
	step := t.ttl / 6
	if t.failures < 5 {
		step = min(step, 50*time.Millisecond<<t.failures)
	}
	t.next = now + step
	t.failures++
}

func (t *term) expired(now time.Duration) bool { return now >= t.deadline }

// attempt returns the timeout for a renewal that is sent now. The timeout is half of the TTL, which
// leaves time to try another member, but it never extends beyond the deadline. attempt also
// schedules a second renewal for a sixth of the TTL later, in case this one is slow.
func (t *term) attempt(now time.Duration) time.Duration {
	t.next = now + t.ttl/6
	return max(0, min(t.ttl/2, t.deadline-now))
}

// checkInterval returns how long to sleep before checking the deadline again. Timers stop while the
// machine is suspended. The sleeps are therefore short, so that after the machine resumes, a missed
// deadline is noticed within the safety margin.
func (t *term) checkInterval(now time.Duration) time.Duration {
	return max(0, min(t.deadline-now, margin(t.ttl)/2))
}
