package catalog

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// FollowLinks makes the catalog also follow the replicas of other data centres, which `muster link`
// keeps in the local store. Snapshots then include those replicas: see [Snapshot.In] and
// [Snapshot.Route]. The catalog starts reading them only once the cluster has a data centre name.
//
// FollowLinks needs [Config.Client], with read permission for /muster/far/. If [Config.File] is
// set, the replicas are cached at that path with the suffix ".far". FollowLinks does not block. It
// may be called repeatedly, including from OnChange.
//
// Under [FollowUsed], the replicas hold only the followed topics.
//
//nolint:contextcheck,nolintlint // the goroutine runs until Close; the directive is for its callers
func (c *Catalog) FollowLinks() {
	if c.follower != nil {
		c.follower.followLinks()
		return
	}
	c.linksOnce.Do(func() {
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan struct{})
		c.stopLinks = func() { cancel(); <-done }
		go func() {
			defer close(done)
			err := c.followLinks(ctx)
			if ctx.Err() == nil {
				c.logger.Warn("cannot watch other data centres", "error", err)
			}
		}()
	})
}

// followLinks publishes a snapshot whenever a replica of another data centre changes, becomes stale
// or expires. It runs until ctx ends.
func (c *Catalog) followLinks(ctx context.Context) error {
	select {
	case <-c.named:
	case <-ctx.Done():
		return ctx.Err()
	}
	cfg := cache.Config{
		Client: c.cfg.Client, Prefix: linkstate.Prefix, Logger: c.logger, NoStaleStart: c.cfg.NoStaleStart,
		PingInterval: c.cfg.PingInterval, MinBackoff: c.cfg.MinBackoff, MaxBackoff: c.cfg.MaxBackoff, MaxAge: c.cfg.MaxAge,
	}
	if c.cfg.File != "" {
		cfg.File = c.cfg.File + ".far"
	}
	ageing := time.NewTimer(time.Hour)
	ageing.Stop()
	defer ageing.Stop()
	var m *linksMirror
	m = newLinksMirror(c.logger, func(links []Link, changed Change) {
		c.publishing.Lock()
		defer c.publishing.Unlock()
		c.linksRev = m.rev
		c.publishLinksLocked(links, changed, ageing)
	})
	feed, err := cache.Follow(ctx, cfg, m)
	if err != nil {
		return err
	}
	defer feed.Close()
	c.linksFeed.Store(feed)
	for {
		select {
		case <-ageing.C:
			c.publishing.Lock()
			c.publishLinksLocked(c.Snapshot().Links(), Change{}, ageing)
			c.publishing.Unlock()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// publishLinksLocked publishes a snapshot with the given links. It resets the ageing timer to fire
// when the next link becomes stale or expires.
func (c *Catalog) publishLinksLocked(links []Link, changed Change, ageing *time.Timer) {
	set, next := ageLinks(links, time.Now(), cmp.Or(max(c.cfg.MaxAge, 0), cache.DefaultMaxAge))
	if !next.IsZero() {
		ageing.Reset(time.Until(next))
	}
	ch := Change{Old: c.Snapshot(), Far: changed.Far, Hosts: changed.Hosts}
	ch.New = ch.Old.withLinks(set)
	ch.addRelinked()
	ch.compact()
	c.publishLocked(ch)
}

// ReadLinks returns a copy of s that also has the local data centre's name and the replicas of the
// given data centres. It reads them once from the store, so it suits one-off lookups without a
// Catalog. It reads only the keys of the service svc, or of all services if svc is the zero value.
func (s *Snapshot) ReadLinks(ctx context.Context, c *sdk.Client, svc ServiceName, dcs ...string) (*Snapshot, error) {
	local, err := linkstate.Identify(ctx, c)
	if err != nil {
		return nil, err
	}
	m := newLinksMirror(slog.New(slog.DiscardHandler), func(links []Link, _ Change) {
		set, _ := ageLinks(links, time.Now(), cache.DefaultMaxAge)
		s = s.withLinks(set)
		s.dc = local.Name
	})
	rev := local.Revision
	for _, dc := range dcs {
		if dc == local.Name {
			continue
		}
		r, err := c.Txn(ctx, sdk.Txn{Then: copyReads(dc, svc)})
		if err != nil {
			return nil, err
		}
		rev = r.Header.Revision
		// Roles that earlier releases stored may not cover the marks.
		marks, err := c.Get(ctx, linkstate.Key(dc, registry.SuspectMark), sdk.WithPrefix(), sdk.WithRev(rev))
		if err != nil && !errors.Is(err, sdk.ErrPermissionDenied) {
			return nil, err
		}
		for _, result := range append(r.Results, sdk.OpResult{Get: &marks}) {
			for _, kv := range result.Get.KVs {
				m.Apply(sdk.Event{KV: kv})
			}
		}
	}
	m.Commit(rev)
	return s, nil
}

// copyReads returns the operations that read the service svc from the replica of the data centre
// dc. If svc is the zero value, the operations read all services.
func copyReads(dc string, svc ServiceName) []sdk.Op {
	if svc == (ServiceName{}) {
		return []sdk.Op{sdk.OpGet(linkstate.Root(dc), sdk.WithPrefix())}
	}
	ops := []sdk.Op{
		sdk.OpGet(linkstate.CursorKey(dc)), sdk.OpGet(linkstate.Key(dc, registry.ServiceKey(svc.NS, svc.Name))),
	}
	of := registry.Ref{NS: svc.NS, Svc: svc.Name}
	for _, prefix := range []string{of.InstanceKey(), of.HealthKey(), of.OverrideKey(), registry.NodeOverrideKey("")} {
		ops = append(ops, sdk.OpGet(linkstate.Key(dc, prefix), sdk.WithPrefix()))
	}
	return ops
}
