package binding

import (
	"context"
	"time"
)

const historyLost = "the cluster no longer reports a history ID, so it was restored or bootstrapped again with an earlier Muster release"

// MissesHistory reports whether the identity seen at an endpoint has no history ID although the
// endpoint has reported one before. A cluster cannot lose its history ID, so the member is still
// starting, belongs to another cluster, or is behind a proxy that drops the ID. Only a [Strict]
// binding, whose endpoints are normally members, distinguishes these cases.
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
	if a.Proxy { // a proxy may drop the history ID of the cluster behind it
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.mu.known, endpoint)
		delete(b.mu.rejections, endpoint)
		b.saveLocked()
		return b.epoch.Load(), nil
	}
	if !a.NoHistory {
		// the member is starting, and checks the history ID of each call itself
		return b.Current(), nil
	}
	select {
	case b.surveying <- struct{}{}:
		defer func() { <-b.surveying }()
	case <-ctx.Done():
		return nil, &Mismatch{b.Current().Identity, seen, historyLost}
	}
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
	if s.count(bound) > 0 || 2*lost <= len(b.mu.known) {
		return nil, b.rejectLocked(endpoint, &Mismatch{bound, seen, historyLost})
	}
	b.adoptLocked(s, seen, historyLost)
	return b.epoch.Load(), nil
}
