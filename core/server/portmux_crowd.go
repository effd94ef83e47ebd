package server

import (
	"sync"
	"time"
)

const (
	// crowd is the number of hosts with waiting handshakes that makes a crowd.
	crowd = 64
	// A crowd counts for maxCrowdTime at most. The next one counts only after crowdGap without any.
	// Otherwise hosts that keep failing to connect could stop all leases from expiring.
	maxCrowdTime = 2 * time.Minute
	crowdGap     = time.Minute
)

// crowdTimes records when the latest crowd began, and when it was last seen.
type crowdTimes struct {
	sync.Mutex
	began, seen time.Time
}

func (m *portMux) hasCrowd() bool { return m.handshakes.Waiting() >= crowd }

// isCrowded reports whether a fleet is reconnecting, so that a host's silence proves nothing. The
// other members are then likely to have a crowd too. It must be called every few seconds.
func (m *portMux) isCrowded() bool {
	if !m.hasCrowd() {
		return false
	}
	m.crowd.Lock()
	defer m.crowd.Unlock()
	now := time.Now()
	if now.Sub(m.crowd.seen) > crowdGap {
		m.crowd.began = now
	}
	m.crowd.seen = now
	return now.Sub(m.crowd.began) < maxCrowdTime
}
