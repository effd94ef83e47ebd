package authcache

import (
	"context"

	"github.com/musterhq/muster/core/access"
)

// AuthEnabled reports whether the cluster has authentication enabled, or returns [ErrUnknown]. It
// asks a reachable cluster before it reports false, so that "auth enable" takes effect at once.
func (c *Cache) AuthEnabled(ctx context.Context) (bool, error) {
	epoch, cluster := c.currentEpoch(ctx)
	if epoch != nil && !epoch.Enabled && cluster == reachable {
		c.tracker.await(ctx, c.tracker.position(), fallbackTimeout)
		epoch = c.epochIn(c.cfg.History())
	}
	if epoch == nil {
		return false, ErrUnknown
	}
	return epoch.Enabled, nil
}

// AuthState returns what the cache knows about authentication, without asking the cluster.
func (c *Cache) AuthState() access.AuthState {
	epoch := c.epochIn(c.cfg.History())
	if epoch == nil {
		return access.AuthState{}
	}
	return access.AuthState{Known: true, Enabled: epoch.Enabled, Revision: epoch.Revision}
}
