package authcache

import (
	"time"

	"github.com/musterhq/muster/internal/protocol/pulse"
)

// Pushed returns a function for [Config.Pushed] that reads the epoch from a client's tracker.
func Pushed(t *pulse.Tracker) func() (Epoch, int64, bool) {
	return func() (Epoch, int64, bool) {
		s, ok := t.Current()
		if s.Epoch == nil {
			return Epoch{}, 0, false
		}
		return Epoch{s.Epoch.Cluster, s.AuthEnabled, s.AuthRevision, s.Epoch.History}, s.Through, ok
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
	// After a request has failed, only another ends the outage, because it also checks the agent's login.
	if t.latest == nil || (t.cluster != reachable && !t.awaitsPush) || t.confirmedAt.IsZero() {
		return false, false
	}
	if t.latest.Epoch != epoch {
		// The pushed epoch may be older than one that was read from another member.
		return false, epoch.Revision > t.latest.Revision
	}
	t.confirmedAt, t.version = time.Now(), version
	if t.awaitsPush {
		t.cluster, t.err, t.awaitsPush = reachable, nil, false
		t.publishLocked(*t.latest, true)
		t.down.Store(false)
	}
	return true, false
}

// awaitPush reports whether a request is needless, because pushes are only late and nothing has changed.
// It records an outage if they stay away.
func (t *tracker) awaitPush(version position) bool {
	if t.cfg.Silence == nil {
		return false
	}
	silence := t.cfg.Silence()
	epoch, through, current := t.cfg.Pushed()

	t.mu.Lock()
	defer t.mu.Unlock()
	covered := version == t.version || (through >= version.revision && epoch.History == version.history)
	if silence == nil || current || !covered || t.latest == nil || t.latest.Epoch != epoch {
		return false
	}
	if t.cluster != reachable || time.Since(t.confirmedAt) >= maxIdleEpochAge {
		t.cluster, t.err, t.awaitsPush = unreachable, silence, true
	}
	return true
}
