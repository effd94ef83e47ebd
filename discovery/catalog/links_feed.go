package catalog

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/linkstate"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// FollowLinks makes the catalog also follow the copies of other data centres that `muster link` keeps in the own store. Snapshots
// then carry them: see [Snapshot.In] and [Snapshot.Route]. The catalog reads nothing more until the cluster has a data centre's name.
//
// It needs [Config.Client], with read permission for /muster/far/. With [Config.File] the copies are kept in that file's name plus
// ".far". FollowLinks doesn't block, and may be called again and from OnChange.
//
//nolint:contextcheck,nolintlint // what it starts lasts until Close; the directive is for its callers
func (c *Catalog) FollowLinks() {
	c.linksOnce.Do(func() {
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan struct{})
		c.stopLinks = func() { cancel(); <-done }
		go func() {
			defer close(done)
			if err := c.followLinks(ctx); ctx.Err() == nil {
				c.logger.Warn("other data centres are not followed", "error", err)
			}
		}()
	})
}

// followLinks publishes the copies when they change, and when one becomes stale or expires, until ctx ends.
func (c *Catalog) followLinks(ctx context.Context) error {
	select {
	case <-c.named:
	case <-ctx.Done():
		return ctx.Err()
	}
	cfg := cache.Config{
		Client: c.cfg.Client, Prefix: linkstate.Prefix, Logger: c.logger,
		PingInterval: c.cfg.PingInterval, MinBackoff: c.cfg.MinBackoff, MaxBackoff: c.cfg.MaxBackoff, MaxAge: c.cfg.MaxAge,
	}
	if c.cfg.File != "" {
		cfg.File = c.cfg.File + ".far"
	}
	ageing := time.NewTimer(time.Hour)
	ageing.Stop()
	defer ageing.Stop()
	feed, err := cache.Follow(ctx, cfg, newLinksMirror(c.logger, func(links []Link, changed []ServiceName) {
		c.publishing.Lock()
		defer c.publishing.Unlock()
		c.publishLinksLocked(links, changed, ageing)
	}))
	if err != nil {
		return err
	}
	defer feed.Close()
	c.linksFeed.Store(feed)
	for {
		select {
		case <-ageing.C:
			c.publishing.Lock()
			c.publishLinksLocked(c.Snapshot().Links(), nil, ageing)
			c.publishing.Unlock()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// publishLinksLocked publishes a snapshot with these links, and sets ageing to when it has to be called again.
func (c *Catalog) publishLinksLocked(links []Link, changed []ServiceName, ageing *time.Timer) {
	set, next := aged(links, time.Now(), cmp.Or(max(c.cfg.MaxAge, 0), cache.DefaultMaxAge))
	if !next.IsZero() {
		ageing.Reset(time.Until(next))
	}
	ch := Change{Old: c.Snapshot()}
	ch.New = ch.Old.withLinks(set)
	names := map[ServiceName]bool{}
	for _, n := range changed {
		names[n] = true
	}
	// All services of a data centre count as changed when the data centre comes, goes or changes its state.
	for _, l := range slices.Concat(ch.Old.Links(), set.all) {
		before, _ := ch.Old.Link(l.Name)
		after, _ := ch.New.Link(l.Name)
		if before.Heard.IsZero() != after.Heard.IsZero() || before.Stale != after.Stale || before.Expired != after.Expired {
			for _, v := range l.snap.services.all() {
				names[ServiceName{v.NS, v.Name}] = true
			}
		}
	}
	ch.Far = slices.Collect(maps.Keys(names))
	c.publishLocked(ch)
}

// ReadLinks returns a snapshot that also has the cluster's name and the copies of the given data centres, read once from the store:
// the keys of one service, or of all if svc is zero. It is for programs that ask once and keep no Catalog. s is not changed.
func (s *Snapshot) ReadLinks(ctx context.Context, c *sdk.Client, svc ServiceName, dcs ...string) (*Snapshot, error) {
	own, err := linkstate.Identify(ctx, c)
	if err != nil {
		return nil, err
	}
	m := newLinksMirror(slog.New(slog.DiscardHandler), func(links []Link, _ []ServiceName) {
		set, _ := aged(links, time.Now(), cache.DefaultMaxAge)
		s = s.withLinks(set)
		s.dc = own.Name
	})
	rev := own.Revision
	for _, dc := range dcs {
		if dc == own.Name {
			continue
		}
		r, err := c.Txn(ctx, sdk.Txn{Then: copyReads(dc, svc)})
		if err != nil {
			return nil, err
		}
		rev = r.Header.Revision
		for _, result := range r.Results {
			for _, kv := range result.Get.KVs {
				m.Apply(sdk.Event{KV: kv})
			}
		}
	}
	m.Commit(rev)
	return s, nil
}

// copyReads reads what a data centre's copy has of a service, or of all.
func copyReads(dc string, svc ServiceName) []sdk.Op {
	if svc == (ServiceName{}) {
		return []sdk.Op{sdk.OpGet(linkstate.Root(dc), sdk.WithPrefix())}
	}
	ops := []sdk.Op{sdk.OpGet(linkstate.CursorKey(dc)), sdk.OpGet(linkstate.Key(dc, discovery.ServiceKey(svc.NS, svc.Name)))}
	of := discovery.Ref{NS: svc.NS, Svc: svc.Name}
	for _, prefix := range []string{of.InstanceKey(), of.HealthKey(), of.OverrideKey(), discovery.NodeOverrideKey("")} {
		ops = append(ops, sdk.OpGet(linkstate.Key(dc, prefix), sdk.WithPrefix()))
	}
	return ops
}
