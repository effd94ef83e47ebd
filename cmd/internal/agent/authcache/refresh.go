package authcache

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/sdk"
)

// refreshLoop fetches cached permission decisions again after a new epoch has invalidated them.
// Otherwise, after any change to a role, callers that are idle would have no valid cached decisions
// when the next outage begins.
func (c *Cache) refreshLoop(ctx context.Context) {
	var retryTimer <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.invalidated:
		case <-retryTimer:
		}
		retryTimer = nil
		if !c.checkDefault(ctx) {
			retryTimer = time.After(defaultUserRetry)
		}
		c.refresh(ctx)
	}
}

// checkDefault asks the cluster whether callers without credentials have the permission
// Config.Usual, and reports whether the cluster gave a decision for each.
func (c *Cache) checkDefault(ctx context.Context) bool {
	if !c.Status().UsersOn {
		return true
	}
	decided := c.cfg.Default == nil || c.checkUsual(ctx, c.cfg.Default)
	for _, caller := range c.prefetched() {
		if !c.checkUsual(ctx, caller) {
			return false
		}
	}
	return decided
}

// checkUsual is checkDefault for one caller. It ignores any cached decision, which may have been
// made for a different password.
func (c *Cache) checkUsual(ctx context.Context, caller *Caller) bool {
	id := c.knownID(caller)
	err := c.fetchPatiently(ctx, id, caller, c.cfg.Usual)
	if errors.Is(err, sdk.ErrUnauthenticated) && caller.Configured {
		c.cfg.Logger.Error("the cluster refuses the default user's name or password", "user", caller.Name)
		return false
	}
	// This lookup associates the caller with its cached decisions that were loaded from the file.
	c.lookup(id, caller, c.cfg.Usual)
	return isVerdict(err)
}

// fetchPatiently is fetchVerdict for a decision that no caller waits for. It also reaches a slow cluster.
func (c *Cache) fetchPatiently(ctx context.Context, id string, caller *Caller, q Question) error {
	return c.fetchVerdict(clientinfo.Background(ctx, requestTimeout), clientinfo.MaxWait, id, caller, q)
}

// staleVerdict identifies a cached decision from an earlier epoch.
type staleVerdict struct {
	id string
	q  Question
}

// refresh fetches new decisions to replace the cached ones from earlier epochs. It takes turns
// among the users, one decision at a time. It stops if the epoch changes again. If a request fails,
// it skips that user's remaining decisions.
func (c *Cache) refresh(ctx context.Context) {
	for users := c.staleVerdicts(); len(users) > 0; {
		for user, left := range users {
			if ctx.Err() != nil || len(c.invalidated) > 0 || c.tracker.lastError() != nil {
				return
			}
			next := left[0]
			users[user] = left[1:]
			caller := c.callerIfStale(next)
			if caller != nil && !isVerdict(c.fetchPatiently(ctx, next.id, caller, next.q)) || len(left) == 1 {
				delete(users, user)
			}
		}
	}
}

// staleVerdicts returns the cached decisions of earlier epochs, grouped by user. It omits callers
// whose credentials are not in memory.
func (c *Cache) staleVerdicts() map[string][]staleVerdict {
	c.mu.Lock()
	defer c.mu.Unlock()
	users := map[string][]staleVerdict{}
	for id, r := range c.callers.All() {
		for q, v := range r.verdicts {
			if v.epoch != c.epoch && r.caller != nil {
				users[shareOf(id, r)] = append(users[shareOf(id, r)], staleVerdict{id, q})
			}
		}
	}
	return users
}

// callerIfStale returns the caller of v, or nil if v has since been refreshed or evicted.
func (c *Cache) callerIfStale(v staleVerdict) *Caller {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r, ok := c.callers.Peek(v.id); ok && r.verdicts[v.q].epoch != c.epoch {
		return r.caller
	}
	return nil
}
