package catalog

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// The member knows nothing of retained instances, so the stream does not update them. While there
// are any, a session reads their overrides itself, and follows the topics that show their
// replacement.

// maxOverrideReads is the number of prefixes that one transaction reads.
const maxOverrideReads = 64

// upkeep is the state with which a session reads overrides.
type upkeep struct {
	// readRev is the revision at which the overrides were last read, or 0 if they must be read.
	readRev      int64
	readAt       time.Time
	readPrefixes map[string]bool
	// changedRev is the revision of the last change to an override that a watch has reported.
	changedRev atomic.Int64
	unwatch    func() // nil unless the overrides are watched
}

// tendRetained prepares the retained instances for the publication of f. It reports whether it has
// read their overrides. The caller holds Catalog.publishing, which tendRetained releases meanwhile.
func (s *session) tendRetained(f *follow.Frame, now time.Time) (reread bool, err error) {
	u := s.u
	prefixes := u.followRetained(f.Cluster.History)
	if len(prefixes) == 0 {
		u.overrides, s.readRev = nil, 0
		if s.unwatch == nil {
			return false, nil
		}
	}
	u.c.publishing.Unlock()
	overrides, err := s.readOverrides(prefixes, f, now)
	u.c.publishing.Lock()
	if overrides != nil {
		u.overrides = overrides
	}
	return overrides != nil, err
}

// followRetained looks at what the topics retain from the served snapshot, or are about to retain
// in the given history. It subscribes to the topics that would show a replacement, and returns the
// prefixes of the overrides that may apply.
func (u *follower) followRetained(history string) map[string]bool {
	served := u.c.Snapshot()
	if served == nil || !served.retaining() && !served.replacedBy(history) {
		return nil
	}
	replaced, prefixes := served.replacedBy(history), map[string]bool{}
	var witnesses []Topic
	u.mu.Lock()
	defer u.mu.Unlock()
	for t, sub := range u.mu.subs {
		if sub.state == nil {
			continue
		}
		instances, hosts := served.contentOf(t)
		for _, i := range instances {
			ref := registry.Ref{NS: i.Instance.NS, Svc: i.Instance.Svc}
			if !replaced && !served.retains(ref, true) || sub.state.hasInstanceOf(ref) {
				continue
			}
			// Whoever may follow a service may read its overrides.
			prefixes[registry.NodeOverrideKey("")] = true
			if t.kind == kindService {
				prefixes[ref.OverrideKey()], sub.lasting = true, true
			} else {
				witnesses = append(witnesses, ServiceTopic(ref.NS, ref.Svc))
			}
		}
		for _, node := range hosts {
			_, listed := findItem(sub.state.items, follow.Key{Kind: follow.Host, ID: node})
			if h, _ := served.Host(node); t.kind == kindAddr && !listed && (replaced || !h.RetainedSince.IsZero()) {
				witnesses = append(witnesses, NodeTopic("", node))
			}
		}
	}
	for _, t := range witnesses {
		if t.valid() && (u.mu.subs[t] != nil || len(u.mu.subs) < maxLasting) {
			u.addLocked(t)
		}
	}
	return prefixes
}

// hasInstanceOf reports whether the topic has a local instance of ref's service.
func (st *topicState) hasInstanceOf(ref registry.Ref) bool {
	return slices.ContainsFunc(st.items, func(it *item) bool {
		return it.DC == "" && it.NS == ref.NS && it.Svc == ref.Svc && it.view != nil && !it.view.Instance.Worker
	})
}

// readOverrides returns the overrides under the prefixes at the revision of f, by key. It returns
// nil if they cannot have changed.
func (s *session) readOverrides(
	prefixes map[string]bool, f *follow.Frame, now time.Time,
) (map[string]*registry.Override, error) {
	u := s.u
	if len(prefixes) == 0 {
		s.stopWatching()
		return nil, nil
	}
	if s.unwatch == nil {
		s.watchOverrides()
	}
	for prefix := range prefixes {
		if !s.readPrefixes[prefix] {
			s.readRev = 0
		}
	}
	changed := s.changedRev.Load()
	if changed > f.Rev {
		u.askStream()
	}
	// A user with narrow permissions cannot watch the overrides of all instances.
	due := s.readRev == 0 || changed > s.readRev || s.ack != 0 || f.Cluster.Filtered && now.Sub(s.readAt) >= follow.Heartbeat
	if !due || f.Rev == s.readRev {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(u.ctx, follow.Heartbeat)
	defer cancel()
	s.readRev = 0
	overrides := map[string]*registry.Override{}
	for chunk := range slices.Chunk(slices.Collect(maps.Keys(prefixes)), maxOverrideReads) {
		var txn sdk.Txn
		for _, prefix := range chunk {
			txn.Then = append(txn.Then, sdk.OpGet(prefix, sdk.WithPrefix(), sdk.WithRev(f.Rev)))
		}
		r, err := u.c.cfg.Client.Txn(ctx, txn)
		if err != nil {
			return nil, fmt.Errorf("read the overrides of retained instances: %w", err)
		}
		for _, result := range r.Results {
			for _, kv := range result.Get.KVs {
				o, _ := registry.DecodeOverride(registry.Ref{},
					kv.Value) // on error, o takes the instance out of service
				overrides[kv.Key] = &o
			}
		}
	}
	s.readRev, s.readAt, s.readPrefixes = f.Rev, now, prefixes
	return overrides, nil
}

// watchOverrides asks the stream for a frame whenever an override changes.
func (s *session) watchOverrides() {
	ctx, cancel := context.WithCancel(s.u.ctx)
	var (
		watches sync.WaitGroup
		mu      sync.Mutex // serializes the writes to changedRev
	)
	for _, prefix := range []string{registry.NodeOverrideKey(""), keyspace.Overrides} {
		watches.Go(func() {
			c, err := cache.Open(ctx, cache.Config{Client: s.u.c.cfg.Client, Prefix: prefix, NoStaleStart: true})
			if err != nil { // only if ctx has ended
				return
			}
			defer c.Close()
			for v := range c.Views(ctx) {
				mu.Lock()
				s.changedRev.Store(max(s.changedRev.Load(), v.Rev()))
				mu.Unlock()
				s.u.askStream()
			}
		})
	}
	s.unwatch = func() { cancel(); watches.Wait() }
}

func (s *session) stopWatching() {
	if s.unwatch != nil {
		s.unwatch()
		s.unwatch = nil
	}
}
