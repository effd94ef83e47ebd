package authcache

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/process/housekeeping"
	"github.com/musterhq/muster/sdk"
)

// An Epoch is a version of a cluster's users, passwords and roles. Cached permissions are valid
// only in the epoch in which the cluster confirmed them.
type Epoch struct {
	Cluster  uint64 `json:"cluster"`
	Enabled  bool   `json:"users_on"` // whether authentication is enabled
	Revision uint64 `json:"revision"`
	// History is the cluster's history ID. It is unknown if the cluster reports none, or if the
	// Epoch was read from a file written by an earlier release.
	History historyid.ID `json:"history,omitzero"`
}

// ReadEpoch calls authStatus and returns the epoch and header of its response. The argument
// "history" is a function that returns the current history ID. If that ID changes while authStatus
// runs, ReadEpoch retries, because the response could be from either the old or the new cluster.
func ReadEpoch(history func() historyid.ID, authStatus func() (*pb.AuthStatusResponse, error)) (Epoch, *pb.ResponseHeader, error) {
	for {
		before := history()
		r, err := authStatus()
		if err != nil {
			return Epoch{}, nil, err
		}
		if before == history() {
			return Epoch{r.GetHeader().GetClusterId(), r.GetEnabled(), r.GetAuthRevision(), before}, r.GetHeader(), nil
		}
	}
}

// reachability describes how the cluster responded to the last attempt to read the epoch.
type reachability int

const (
	reachable reachability = iota
	// The state "slow" means that the cluster responded late. Cached decisions are then used
	// without waiting, and the cluster is queried only for checks that are not cached.
	slow
	unreachable
)

// position identifies a version of the agent's cached registry. It includes the history ID, because
// revisions can repeat after the cluster is restored or replaced.
type position struct {
	history  historyid.ID
	revision int64
}

func (c *Cache) position() position { return position{c.cfg.History(), c.cfg.Version()} }

// epochLocked returns the current epoch. It returns nil if there is none, or if the epoch's history
// ID conflicts with the given one.
func (c *Cache) epochLocked(history historyid.ID) *Epoch {
	if c.epoch == nil || c.epoch.History.Conflicts(history) {
		return nil
	}
	return c.epoch
}

// Run keeps the epoch, the cached permission decisions and the cache file up to date until ctx
// ends.
func (c *Cache) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { c.refreshLoop(ctx) })
	wg.Go(func() { c.saveLoop(ctx) })
	c.confirmLoop(ctx)
	wg.Wait()
	if len(c.changed) > 0 {
		c.file.Save(c.snapshot())
	}
}

// currentEpoch returns the epoch. It first rereads the epoch from the cluster if the cached
// registry has changed or the last read is too old.
func (c *Cache) currentEpoch(ctx context.Context) (epoch *Epoch, cluster reachability) {
	version := c.position()
	pushed, outdated := c.confirmPushed(version)
	c.mu.Lock()
	epoch, cluster = c.epochLocked(version.history), c.cluster
	round, due := c.round, outdated || version != c.version || cluster == reachable && time.Since(c.confirmedAt) >= maxEpochAge
	c.mu.Unlock()
	if pushed || !due {
		return epoch, cluster
	}
	limit := fallbackTimeout
	if epoch == nil {
		limit = requestTimeout
	}
	wake(c.confirm)
	late := false
	select {
	case <-round:
	case <-ctx.Done():
	case <-time.After(limit):
		late = true
	}
	history := c.cfg.History()
	c.mu.Lock()
	defer c.mu.Unlock()
	if late {
		// Record the timeout, so that later checks do not wait for the cluster again.
		c.cluster, c.version = max(c.cluster, slow), version
	}
	return c.epochLocked(history), c.cluster
}

func (c *Cache) confirmLoop(ctx context.Context) {
	if c.cfg.File == "" {
		select {
		case <-c.confirm:
		case <-ctx.Done():
		}
	}
	tick := time.NewTicker(housekeeping.Interval(maxEpochAge))
	defer tick.Stop()
	for due := true; ctx.Err() == nil; {
		if due {
			c.confirmOnce(ctx)
		}
		select {
		case <-ctx.Done():
		case <-c.confirm:
			due = true
		case <-tick.C:
			version := c.position()
			pushed, outdated := c.confirmPushed(version)
			c.mu.Lock()
			if pushed {
				c.forgetIdleLocked()
			}
			due = outdated || c.cluster != reachable || version != c.version || time.Since(c.confirmedAt) >= maxIdleEpochAge
			c.mu.Unlock()
		}
	}
}

func (c *Cache) confirmOnce(ctx context.Context) {
	c.mu.Lock()
	defer close(c.round)
	c.round = make(chan struct{})
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	version, began := c.position(), time.Now()
	epoch, err := c.cfg.Epoch(ctx)

	c.mu.Lock()
	defer c.mu.Unlock()
	needsRefresh := c.cluster != reachable || c.confirmedAt.IsZero()
	c.confirmedAt, c.version, c.cluster = began, version, reachable
	if c.status.ConfirmErr = err; err != nil {
		c.cluster = unreachable
		return
	}
	if c.epoch == nil || *c.epoch != epoch {
		c.epoch, needsRefresh = &epoch, true
		wake(c.changed)
	}
	if needsRefresh {
		wake(c.invalidated)
	}
	c.forgetIdleLocked()
}

// forgetIdleLocked drops expired tokens, and all callers if authentication is disabled.
func (c *Cache) forgetIdleLocked() {
	for id, r := range c.callers.All() {
		if !c.epoch.Enabled || strings.HasPrefix(id, tokenID) && time.Since(r.used) > TokenIdle {
			c.forgetLocked(id)
		}
	}
}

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
		if retryTimer = nil; !c.checkDefault(ctx) {
			retryTimer = time.After(defaultUserRetry)
		}
		c.refresh(ctx)
	}
}

// checkDefault asks the cluster whether the default user has the permission Config.Usual, and
// reports whether the cluster gave a decision. It ignores any cached decision, which may have been
// made for a different password.
func (c *Cache) checkDefault(ctx context.Context) bool {
	caller := c.cfg.Default
	if caller == nil || !c.Status().UsersOn {
		return true
	}
	id := c.knownID(caller)
	err := c.fetchVerdict(ctx, requestTimeout, id, caller, c.cfg.Usual)
	if errors.Is(err, sdk.ErrUnauthenticated) {
		c.cfg.Logger.Error("the cluster refuses the default user's name or password", "user", caller.Name)
		return false
	}
	// This lookup associates the caller with its cached decisions that were loaded from the file.
	c.lookup(id, caller, c.cfg.Usual)
	return isVerdict(err)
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
			if ctx.Err() != nil || len(c.invalidated) > 0 || c.Status().ConfirmErr != nil {
				return
			}
			next := left[0]
			users[user] = left[1:]
			caller := c.callerIfStale(next)
			if caller != nil && !isVerdict(c.fetchVerdict(ctx, requestTimeout, next.id, caller, next.q)) || len(left) == 1 {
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
