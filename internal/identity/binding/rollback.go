package binding

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
)

const historyLost = "the cluster no longer reports a history ID, so it was probably replaced by etcd"

// MissesHistory reports whether an endpoint that reported a history ID earlier now reports none. A
// cluster cannot lose its history ID, so the member is still starting, or it belongs to another
// cluster, as after a migration back to etcd. Only a [Strict] binding distinguishes these cases,
// because other clients may use a proxy that drops the ID.
func (b *Binding) MissesHistory(endpoint string, seen Identity) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.missesHistoryLocked(endpoint, seen)
}

func (b *Binding) missesHistoryLocked(endpoint string, seen Identity) bool {
	bound := b.epoch.Load().Identity
	return b.cfg.Policy == Strict && b.mu.known[endpoint] && bound.History.Known() &&
		seen.Known() && !seen.History.Known() && !seen.Conflicts(bound)
}

// checkMissingHistory implements Check for a member that no longer reports a history ID. If the
// member has caught up with its leader and still reports none, it is treated as a member of a newly
// bootstrapped cluster.
func (b *Binding) checkMissingHistory(ctx context.Context, c Conn, endpoint string, seen Identity) (*Epoch, error) {
	probing, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	a := c.Probe(probing, endpoint)
	if a.History.Known() {
		return b.Check(ctx, c, endpoint, a.Identity)
	}
	if !a.NoHistory {
		// The member is still starting. It is safe to use, because it checks the history ID of each
		// call itself.
		return b.Current(), nil
	}
	if !chanutil.Acquire(ctx, b.surveying) {
		return nil, &Mismatch{b.Current().Identity, seen, historyLost}
	}
	defer func() { <-b.surveying }()
	b.mu.Lock()
	r, missing := b.mu.rejections[endpoint], b.missesHistoryLocked(endpoint, seen)
	b.mu.Unlock()
	if !missing {
		return b.Current(), nil
	}
	if time.Since(r.at) < rejectionTTL {
		return nil, r.Mismatch
	}
	s := takeSurvey(context.WithoutCancel(ctx), c, c.Endpoints(), nil)
	s.answers[endpoint] = a

	b.mu.Lock()
	defer b.mu.Unlock()
	defer b.saveLocked()
	bound, lost := b.epoch.Load().Identity, 0
	for e, a := range s.answers {
		if a.NoHistory && b.missesHistoryLocked(e, a.Identity) {
			lost++
		}
	}
	if s.Count(bound) > 0 || 2*lost <= len(b.mu.known) {
		return nil, b.rejectLocked(endpoint, &Mismatch{bound, seen, historyLost})
	}
	b.adoptLocked(s, seen, historyLost)
	return b.epoch.Load(), nil
}
