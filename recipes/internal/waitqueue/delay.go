package waitqueue

import (
	"sync/atomic"
	"time"
)

const (
	earlyDelay = 20 * time.Millisecond
	lateDelay  = 900 * time.Millisecond
	// shortTTL is the longest TTL for which a dead waiter may block any queue.
	shortTTL = 2 * ParkTTL
	// busyTTL is the same for a busy queue. It is the default of the HTTP API.
	busyTTL = 30 * time.Second
	// busyTime is how long a queue counts as busy after a short wait in it.
	busyTime = 2 * time.Second
)

// shortWaits holds the last short wait of each client in each queue. An evicted entry costs only
// the writes that park one key.
var shortWaits [userSlots]atomic.Pointer[shortWait]

type shortWait struct {
	user  queueUser
	ended time.Time
}

// parkDelay returns how long a waiter's key stays on its session's lease before it is parked, that
// is, moved to a short lease. A wait that ends sooner needs no additional writes, but a waiter that
// dies sooner blocks the queue for its whole TTL. That is acceptable if the TTL is short, or if it is
// moderate and the client takes turns so quickly that it might as well have died as the holder.
func parkDelay(c Config) time.Duration {
	switch ttl := c.Session.TTL(); {
	case ttl <= shortTTL:
		return lateDelay
	case ttl > busyTTL:
		return earlyDelay
	}

	user := userOf(c)
	if last := shortWaits[user.slot()].Load(); last != nil && last.user == user && time.Since(last.ended) < busyTime {
		return lateDelay
	}
	return earlyDelay
}

// recordWait tells parkDelay about the wait of p, which has just been served.
func (p *Waiter) recordWait() {
	if began := p.parking.began; !began.IsZero() && time.Since(began) < lateDelay {
		user := userOf(p.cfg)
		shortWaits[user.slot()].Store(&shortWait{user, time.Now()})
	}
}
