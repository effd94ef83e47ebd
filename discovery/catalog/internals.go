package catalog

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/follow"
)

func init() {
	follow.Catalog.Settled = func(catalog any, fn func(any)) {
		c := catalog.(*Catalog)
		c.publishing.Lock()
		defer c.publishing.Unlock()
		fn(c.Snapshot())
	}
	follow.Catalog.AwaitLinks = func(ctx context.Context, c any, rev int64) error { return c.(*Catalog).awaitReplicas(ctx, rev) }
	follow.Catalog.Replica = func(l any) (any, any) { return l.(Link).snap, l.(Link).cursor }
	follow.Catalog.PolicyRev = func(v any) int64 { return v.(*ServiceView).policyRev }
	follow.Catalog.Contact = func(v any) (int64, int64, bool) {
		c := v.(*InstanceView).contact
		return c.registered, c.suspected, c.early
	}
	hostrecord.DetailsOf = func(h any) *hostrecord.Details { return h.(Host).details }
}

// awaitReplicas blocks until the links are known and their replicas have reached revision rev. The
// catalog must have a snapshot and follow links.
func (c *Catalog) awaitReplicas(ctx context.Context, rev int64) error {
	backoff := retry.Backoff{First: firstProgressDelay, Max: time.Second}
	timer := time.NewTimer(backoff.Next())
	defer timer.Stop()
	for {
		c.publishing.Lock()
		next, reached := *c.next.Load(), c.Snapshot().dc == "" || c.linksRev >= rev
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
