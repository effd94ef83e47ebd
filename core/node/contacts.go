package node

import (
	"time"

	"github.com/musterhq/muster/core/membership"
)

// The contacts type is the failure detector. It tracks when each peer last sent a message, and when
// this process was paused.
type contacts struct {
	*base
	lastHeard   map[uint64]time.Duration // time of the last message from each member
	seen        seenSet
	leaderSince time.Duration // when this member became leader

	lastTick    time.Duration
	justResumed bool // the last tick was the first after a pause
	// resumedAt is when this process last resumed after a pause. Messages received before that time
	// may have been sent during the pause.
	resumedAt time.Duration
}

// tick returns the time since the last tick, and whether the process was paused in between.
func (c *contacts) tick() (elapsed time.Duration, paused bool) {
	elapsed, paused = c.now-c.lastTick, c.isStalled()
	if c.justResumed && !paused {
		c.resumedAt = c.now
	}
	c.justResumed, c.lastTick = paused, c.now
	return elapsed, paused
}

// isStalled reports whether no tick has run for an election timeout.
func (c *contacts) isStalled() bool {
	return c.lastTick != 0 && c.now-c.lastTick > c.cfg.ElectionTimeout
}

func (c *contacts) recordMessage(from uint64) {
	if _, known := c.lastHeard[from]; !known {
		c.seen.add(from)
	}
	c.lastHeard[from] = c.now
}

// inContact reports whether a message from the member arrived within the last election timeout. An
// open connection is not enough, because a stalled process keeps its connections. The exception is
// a new leader: it relies on connections at first, because as a follower it exchanged no messages
// with other followers. Right after this process was paused, inContact is false for all peers,
// because queued messages may come from members that have since died.
func (c *contacts) inContact(id uint64) bool {
	if id == c.cfg.ID {
		return true
	}
	if c.justResumed || c.isStalled() {
		return false
	}
	if at, ok := c.lastHeard[id]; ok && at >= c.resumedAt && c.now-at <= c.cfg.ElectionTimeout {
		return true
	}
	if c.now-c.leaderSince > c.cfg.ElectionTimeout {
		return false
	}
	return c.hasConnection(id)
}

// hasConnection reports whether this member can send to member id, which may be itself.
func (c *contacts) hasConnection(id uint64) bool {
	if id == c.cfg.ID || c.cfg.ConnectedSince == nil {
		return true
	}
	_, ok := c.cfg.ConnectedSince(id)
	return ok
}

// isSilent reports whether this leader has listened for HealthInterval without receiving a message
// from the member.
func (c *contacts) isSilent(id uint64) bool {
	listens := !c.justResumed && !c.isStalled()
	return listens && c.now-max(c.lastHeard[id], c.leaderSince, c.resumedAt) >= c.cfg.HealthInterval
}

func (c *contacts) connectedFor(id uint64) bool {
	if c.cfg.ConnectedSince == nil {
		return true
	}
	since, ok := c.cfg.ConnectedSince(id)
	return ok && c.now-since >= c.cfg.HealthInterval
}

// connectedVoters returns the number of voters, and how many of them have been connected for at
// least HealthInterval. This member counts as connected.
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

// votersInContact returns the number of voters for which inContact is true, including this member.
func (c *contacts) votersInContact(set *membership.Set) (n int) {
	for _, m := range set.Members() {
		if !m.IsLearner && c.inContact(m.ID) {
			n++
		}
	}
	return n
}

// neverHeard reports whether this member has been the leader for an election timeout without
// receiving any message from member id.
func (c *contacts) neverHeard(id uint64) bool {
	at, ok := c.lastHeard[id]
	return (!ok || at < c.leaderSince) && c.hasListened()
}

// hasListened reports whether this member has been the leader for an election timeout without a
// pause, so that every running member has had time to respond.
func (c *contacts) hasListened() bool {
	return !c.justResumed && !c.isStalled() && c.now-max(c.leaderSince, c.resumedAt) > c.cfg.ElectionTimeout
}
