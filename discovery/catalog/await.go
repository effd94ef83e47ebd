package catalog

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

// firstProgressDelay is how long Await waits before it first asks the store for a watch progress
// notification. The delay grows for each further request.
const firstProgressDelay = 2 * time.Millisecond

// Await blocks until the snapshot has reached revision rev or ctx is done. To read your own write,
// pass the revision of that write.
func (c *Catalog) Await(ctx context.Context, rev int64) error {
	backoff := retry.Backoff{First: firstProgressDelay, Max: time.Second}
	timer := time.NewTimer(backoff.Next())
	defer timer.Stop()
	for {
		// Load the channel before checking the snapshot, so that a snapshot published in between is
		// not missed.
		next := *c.next.Load()
		if s := c.Snapshot(); s != nil && s.Rev() >= rev && !s.fromFile && !c.outdated(s) {
			return nil
		}
		select {
		case <-next:
		case <-timer.C:
			c.ask()
			timer.Reset(backoff.Next())
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// AwaitLinks is like [Catalog.Await] for the replicas of other data centres. It works only under
// [FollowAll], after [Catalog.FollowLinks] has been called.
func (c *Catalog) AwaitLinks(ctx context.Context, rev int64) error {
	backoff := retry.Backoff{First: firstProgressDelay, Max: time.Second}
	timer := time.NewTimer(backoff.Next())
	defer timer.Stop()
	for {
		c.publishing.Lock()
		next, s := *c.next.Load(), c.Snapshot()
		reached := s != nil && (s.dc == "" || c.linksRev >= rev)
		c.publishing.Unlock()
		if reached {
			return nil
		}
		select {
		case <-next:
		case <-timer.C:
			if feed := c.linksFeed.Load(); feed != nil {
				feed.Ask()
			}
			timer.Reset(backoff.Next())
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Settled calls fn with the latest snapshot, which may be nil, at a moment when Config.OnChange has
// reported exactly the changes in that snapshot. Nothing is published until fn returns. OnChange
// must not call Settled.
func (c *Catalog) Settled(fn func(*Snapshot)) {
	c.publishing.Lock()
	defer c.publishing.Unlock()
	fn(c.Snapshot())
}

// ask asks the store for its revision. It does not block.
func (c *Catalog) ask() {
	if c.follower == nil {
		c.feed.Ask()
		return
	}
	c.follower.askStream()
	c.follower.askWhole()
}

// wake makes the callers of Await and Require check their conditions again.
func (c *Catalog) wake() {
	next := make(chan struct{})
	if waited := c.next.Swap(&next); waited != nil {
		close(*waited)
	}
}

// outdated reports whether the client has seen a restore or replacement of the cluster that is more
// recent than the snapshot s.
func (c *Catalog) outdated(s *Snapshot) bool {
	if c.cfg.Client == nil || s.history == "" {
		return false
	}
	current := c.cfg.Client.History()
	return current != "" && current != s.history
}
