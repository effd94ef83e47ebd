package authcache

import (
	"time"

	"github.com/musterhq/muster/internal/protocol/pulse"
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

// confirmPushed confirms the epoch without a request, if a member has pushed the same epoch and it
// is at least as new as the given version of the registry.
//
// If the member has pushed a later epoch, confirmPushed reports outdated, and the caller must read
// the epoch from the cluster. Adopting it here would discard all verdicts even if the cluster has
// failed since, when none of them can be fetched again.
func (t *tracker) confirmPushed(version position) (confirmed, outdated bool) {
	if t.cfg.Pushed == nil {
		return false, false
	}
	epoch, through, ok := t.cfg.Pushed()
	if !ok || through < version.revision || epoch.History != version.history {
		return false, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	// Only a request ends an outage, because it also checks the agent's login.
	if t.latest == nil || t.cluster != reachable || t.confirmedAt.IsZero() {
		return false, false
	}
	if t.latest.Epoch != epoch {
		// The pushed epoch may be older than one that was read from another member.
		return false, epoch.Revision > t.latest.Revision
	}
	t.confirmedAt, t.version = time.Now(), version
	return true, false
}
