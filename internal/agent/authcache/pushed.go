package authcache

import (
	"math/rand/v2"
	"time"

	"github.com/musterhq/muster/internal/pulse"
)

// Pushed returns a function for [Config.Pushed] that reads the epoch from a client's tracker.
func Pushed(t *pulse.Tracker) func() (Epoch, int64, bool) {
	return func() (Epoch, int64, bool) {
		s, ok := t.Current()
		if !ok {
			return Epoch{}, 0, false
		}
		return Epoch{s.Epoch.Cluster, s.AuthEnabled, s.AuthRevision, s.Epoch.History}, s.Through, true
	}
}

// confirmPushed confirms or replaces the epoch without a request, if a member has pushed an epoch
// that is at least as new as the given version of the registry. It reports whether it did.
func (c *Cache) confirmPushed(version position) bool {
	if c.cfg.Pushed == nil {
		return false
	}
	epoch, through, ok := c.cfg.Pushed()
	if !ok || through < version.revision || epoch.History != version.history {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	// Only a request ends an outage, because it also checks the agent's login.
	if c.epoch == nil || c.cluster != reachable || c.confirmedAt.IsZero() {
		return false
	}
	if old := *c.epoch; old != epoch {
		// The pushed epoch may be older than one that was read from another member.
		if old.Cluster != epoch.Cluster || old.History != epoch.History || old.Revision >= epoch.Revision {
			return false
		}
		c.epoch = new(epoch)
		wake(c.changed)
		// All agents learn of the change at once, so they must not refresh their verdicts at once.
		time.AfterFunc(rand.N(maxIdleEpochAge), func() { wake(c.invalidated) })
	}
	c.confirmedAt, c.version = time.Now(), version
	return true
}
