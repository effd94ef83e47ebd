package balance

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry/dnsname"
	"github.com/musterhq/muster/sdk/cache"
)

// customRecords holds the zone's custom DNS records, which take precedence over aliases. They are
// loaded when a request first has a host that could be an alias.
type customRecords struct {
	once  sync.Once
	cache *cache.Cache // nil if the balancer was closed first
	// until ends the wait for the records and the registry. The host may be a custom record, whose
	// requests must not depend on the store.
	until time.Time
}

// lookupAlias returns the service that has an alias in a data centre, and reports whether one is
// known.
func (b *Balancer) lookupAlias(ctx context.Context, alias, dc string) (catalog.ServiceName, bool) {
	r := &b.records
	r.once.Do(func() {
		r.cache, _ = cache.Open(ctx, cache.Config{
			Client: b.cfg.Client, Prefix: dnsname.RecordKey(b.suffix[1:]) + "/", NoStaleStart: b.cfg.NoStaleStart,
		})
		r.until = time.Now().Add(loadTimeout)
	})
	until, ready := r.until, func() bool { return r.cache == nil || r.cache.View() != nil || r.cache.Err() != nil }
	if dc != "" {
		b.catalog.FollowLinks()
		until, ready = time.Now().Add(loadTimeout), func() bool { return b.catalog.Snapshot().LinksKnown() }
	}
	ctx, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	_ = b.awaitRegistry(ctx, ready) // what has arrived by now decides
	s := b.catalog.Snapshot()
	if s == nil || dc == "" && r.has(alias+b.suffix) {
		return catalog.ServiceName{}, false
	}
	if dc != "" {
		if s, _ = dnsname.SnapshotIn(s, dc); s == nil {
			return catalog.ServiceName{}, false
		}
	}
	holder, _, ok := s.AliasTarget(alias)
	return holder, ok
}

// has reports whether a name is known to have records. Those of its subdomains do not count.
func (r *customRecords) has(name string) bool {
	if r.cache == nil || r.cache.View() == nil {
		return false
	}
	key := dnsname.RecordKey(name)
	for kv := range r.cache.View().List(key) {
		if below := kv.Key[len(key):]; below == "" || strings.LastIndexByte(below, '/') == 0 {
			return true
		}
	}
	return false
}

func (r *customRecords) close() {
	r.once.Do(func() {})
	if r.cache != nil {
		r.cache.Close()
	}
}
