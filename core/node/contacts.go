package node

import (
	"time"

	"github.com/musterhq/muster/core/membership"
)

// contacts is the failure detector: it knows when each member was last heard, and whether this process was paused.
type contacts struct {
	*base
	heard    map[uint64]time.Duration // when each member was last heard
	met      met
	ledSince time.Duration // when this member became leader

	lastTick time.Duration
	drowsy   bool          // the last tick was the first after a pause
	awake    time.Duration // since when no message arrives that was sent during a pause
}

// tick returns the time since the last tick, and whether the process was paused in between.
func (c *contacts) tick() (elapsed time.Duration, paused bool) {
	elapsed, paused = c.now-c.lastTick, c.standsStill()
	if c.drowsy && !paused {
		c.awake = c.now
	}
	c.drowsy, c.lastTick = paused, c.now
	return elapsed, paused
}

// standsStill reports whether this process did until now: ticks are missing.
func (c *contacts) standsStill() bool {
	return c.lastTick != 0 && c.now-c.lastTick > c.cfg.ElectionTimeout
}

func (c *contacts) hear(from uint64) {
	if _, known := c.heard[from]; !known {
		c.met.note(from)
	}
	c.heard[from] = c.now
}

// inContact reports whether a member was heard within an election time-out: a
// connection alone stays up while the process behind it stands still. A new
// leader has not heard everybody yet, for followers don't talk to each other:
// at first a connection is all it can go by. One that stood still knows nothing:
// what it hears first may have been sent by who is gone.
func (c *contacts) inContact(id uint64) bool {
	if id == c.cfg.ID {
		return true
	}
	if c.drowsy || c.standsStill() {
		return false
	}
	if at, ok := c.heard[id]; ok && at >= c.awake && c.now-at <= c.cfg.ElectionTimeout {
		return true
	}
	if c.now-c.ledSince > c.cfg.ElectionTimeout {
		return false
	}
	if c.cfg.ConnectedSince == nil {
		return true
	}
	_, ok := c.cfg.ConnectedSince(id)
	return ok
}

func (c *contacts) connectedFor(id uint64) bool {
	if c.cfg.ConnectedSince == nil {
		return true
	}
	since, ok := c.cfg.ConnectedSince(id)
	return ok && c.now-since >= c.cfg.HealthInterval
}

// connectedVoters counts the voters, and those of them that have been connected
// to this member for the health interval; it itself is one.
func (c *contacts) connectedVoters(set *membership.Set) (voters, connected int) {
	for _, m := range set.Members() {
		if m.IsLearner {
			continue
		}
		voters++
		if m.ID == c.cfg.ID || c.inContact(m.ID) && c.connectedFor(m.ID) {
			connected++
		}
	}
	return voters, connected
}

// inTouch counts the voters that this member is in contact with, and itself. One
// that stood still for a while takes everybody for down.
func (c *contacts) inTouch(set *membership.Set) (n int) {
	for _, m := range set.Members() {
		if !m.IsLearner && c.inContact(m.ID) {
			n++
		}
	}
	return n
}

// neverHeard reports whether nothing came from a member since this one leads, though it would have by now.
func (c *contacts) neverHeard(id uint64) bool {
	at, ok := c.heard[id]
	return (!ok || at < c.ledSince) && !c.drowsy && c.now-max(c.ledSince, c.awake) > c.cfg.ElectionTimeout
}
