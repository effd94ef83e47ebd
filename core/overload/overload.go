// Package overload, which may change in any release, decides when so many clients wait for a member
// that their silence proves nothing. The member then lets no lease expire, suspects no host, and
// keeps streams open without a leader.
package overload

import "time"

const (
	// Hosts is the number of hosts with waiting handshakes that makes an overload.
	Hosts = 64
	// readDelay is the wait of clients' input that also makes an overload. Thousands of busy clients
	// cause shorter waits, and must not keep leases from expiring.
	readDelay = 5 * time.Second
	// Linger is how long an overload lasts after its queue. Refused hosts try again within that time.
	Linger = 5 * time.Second
	// Allowance is for how long overloads excuse silence. Half of the time without one is given back.
	// Without a limit, hosts that keep failing to connect could stop all leases from expiring.
	Allowance = 5 * time.Minute
)

// A Sample describes the clients that wait for a member.
type Sample struct {
	Handshakes int           // the number of hosts whose TLS handshakes wait, or that were just refused
	ReadDelay  time.Duration // how long the oldest input has waited
}

// A State is the decision of a Detector.
type State struct {
	Overloaded bool
	// ExcusesSilence is set during an overload, until the Allowance is spent.
	ExcusesSilence bool
}

// A Detector turns samples into states. It has no clock, and its zero value is ready.
type Detector struct {
	last  time.Duration // the time of the last sample
	until time.Duration // when the overload ends
	spent time.Duration // of the allowance
}

// Observe returns the state at the given monotonic time. Call it several times a second.
func (d *Detector) Observe(now time.Duration, s Sample) State {
	elapsed := now - d.last
	if d.last < d.until {
		d.spent = min(d.spent+elapsed, Allowance)
	} else {
		d.spent = max(d.spent-elapsed/2, 0)
	}
	d.last = now

	if s.Handshakes >= Hosts || s.ReadDelay >= readDelay {
		d.until = now + Linger
	}
	overloaded := now < d.until
	return State{
		Overloaded:     overloaded,
		ExcusesSilence: overloaded && d.spent < Allowance,
	}
}
