package server

import (
	"sync"
	"time"
)

const (
	// crowd is the number of hosts with waiting handshakes that makes a crowd.
	crowd = 64
	// crowdOnset is the number of such hosts that suggests that a fleet has begun to reconnect.
	crowdOnset = 4
	// crowdDelay is the wait of clients' input that also makes one, because renewals then time out.
	// Thousands of busy clients cause shorter waits, and must not keep leases from expiring.
	crowdDelay = 5 * time.Second
	// crowdLinger is how long a crowd lasts after its queue. Refused hosts try again within that time.
	crowdLinger = 5 * time.Second
	// Crowds count for maxCrowdTime, and half of the time without one is given back. Otherwise hosts
	// that keep failing to connect could stop all leases from expiring.
	maxCrowdTime = 5 * time.Minute
)

// A crowdClock measures how long there have been crowds.
type crowdClock struct {
	sync.Mutex
	read, seen time.Time // the last call of isCrowded, and the last one that found a queue
	spent      time.Duration
	counts     bool // the last result of isCrowded
}

func (m *portMux) hasCrowd() bool {
	return m.handshakes.Waiting() >= crowd || max(m.reads.delay(), m.smallReads.delay()) >= crowdDelay
}

// isCrowded reports whether hosts are waiting for the member, so that a host's silence proves nothing. The
// other members are then likely to have a crowd too. It must be called several times a second.
func (m *portMux) isCrowded() bool {
	_, counts := m.observeCrowd()
	return counts
}

// hasQueue reports whether there is a crowd, or the beginning of one.
func (m *portMux) hasQueue() bool {
	present, _ := m.observeCrowd()
	return present || m.handshakes.Waiting() >= crowdOnset
}

// observeCrowd reports whether there is a crowd, and whether it is still within maxCrowdTime.
func (m *portMux) observeCrowd() (present, counts bool) {
	c := &m.crowd
	c.Lock()
	defer c.Unlock()
	now := time.Now()
	if c.read.Sub(c.seen) < crowdLinger && !c.seen.IsZero() {
		c.spent = min(c.spent+now.Sub(c.read), maxCrowdTime)
	} else {
		c.spent = max(c.spent-now.Sub(c.read)/2, 0)
	}
	c.read = now
	if m.hasCrowd() {
		c.seen = now
	}
	present = now.Sub(c.seen) < crowdLinger
	counts = present && c.spent < maxCrowdTime
	switch {
	case counts == c.counts:
	case counts:
		m.log.Warn("many hosts are waiting for this member; silent hosts keep their traffic meanwhile, and no lease expires if this member leads", "connecting", m.handshakes.Waiting())
	case present:
		m.log.Warn("hosts have been waiting for too long; leases expire again: give the members more CPU time, or find the clients that keep reconnecting")
	default:
		m.log.Info("hosts no longer wait for this member")
	}
	c.counts = counts
	return present, counts
}
