package catalog

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/retry"
)

// askAfter is how long an awaited revision may take to arrive as a change; then the store is asked how far it is, more and
// more seldom.
const askAfter = 2 * time.Millisecond

// Await returns once the snapshot shows a revision, or with ctx's error. With the revision that a write returned, the write is in it.
func (c *Catalog) Await(ctx context.Context, rev int64) error {
	backoff := retry.Backoff{First: askAfter, Max: time.Second}
	timer := time.NewTimer(backoff.Next())
	defer timer.Stop()
	for {
		next := *c.next.Load() // before the look: what is published in between wakes
		if s := c.Snapshot(); s != nil && s.Rev() >= rev && !s.remembered && !c.outdated(s) {
			return nil
		}
		select {
		case <-next:
		case <-timer.C:
			c.feed.Ask()
			timer.Reset(backoff.Next())
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// outdated reports whether s belongs to a history that the client has left.
func (c *Catalog) outdated(s *Snapshot) bool {
	if c.cfg.Client == nil || s.history == "" {
		return false
	}
	current := c.cfg.Client.History()
	return current != "" && current != s.history
}
