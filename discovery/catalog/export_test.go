package catalog

import "time"

// Idle makes every topic of c look as if its last use was d earlier, and makes a sweep due.
func Idle(c *Catalog, d time.Duration) {
	u := c.follower
	c.publishing.Lock()
	defer c.publishing.Unlock()
	u.mu.Lock()
	defer u.mu.Unlock()
	u.swept = time.Time{}
	age := func(sub *subscription) { sub.lastUsed = time.Now().Add(-sub.idle(time.Now()) - d) }
	age(&u.all)
	for _, sub := range u.mu.subs {
		age(sub)
	}
}

// AfterLaunch makes the goroutine that starts a whole copy for c call fn, with the follower locked.
func AfterLaunch(c *Catalog, fn func()) {
	u := c.follower
	u.mu.Lock()
	defer u.mu.Unlock()
	launch := u.launchWhole
	u.launchWhole = func() *wholeCopy {
		defer fn()
		return launch()
	}
}

// Holds is like Knows, but does not count as a use.
func Holds(s *Snapshot, t Topic) bool { return s.part == nil || s.part.topic(t) != nil }

// The limits that tests reach.
const (
	MaxBrief   = maxBrief
	SweepAfter = sweepAfter
)
