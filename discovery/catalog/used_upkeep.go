package catalog

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/cache"
)

// The member knows nothing of retained items, so the stream does not update them. While a session
// has any, it reads their overrides itself, and follows the topics that show their replacement.

// maxOverrideReads is the number of prefixes that one transaction reads.
const maxOverrideReads = 64

// upkeep is the state with which a session updates retained items.
type upkeep struct {
	estate *estate // the last one that a topic inherited from
	// idle is set if no topic retains anything.
	idle bool
	// readRev is the revision at which the overrides were last read, or 0 if they must be read.
	readRev int64
	readAt  time.Time
	// changedRev is the revision of the last change to an override that a watch has reported.
	changedRev atomic.Int64
	unwatch    func() // nil unless the overrides are watched
}

// inherit adds the retained items to a topic's first state in a history.
func (s *session) inherit(st *topicState, now time.Time) *topicState {
	served := s.u.c.Snapshot()
	if s.estate == nil || s.estate.served != served {
		if s.estate = estateOf(served, st.history); s.estate == nil {
			return st
		}
	}
	items := s.estate.items(st.sub.topic, st.rev, now)
	if len(items) == 0 {
		return st
	}
	s.idle, s.readRev = false, 0
	return st.withRetained(items, st.rev)
}

// retaining returns the latest states that have retained items. The caller holds Catalog.publishing.
func (s *session) retaining() (states []*topicState) {
	if s.idle {
		return nil
	}
	s.u.mu.RLock()
	defer s.u.mu.RUnlock()
	for _, sub := range s.u.mu.subs {
		if sub.state != nil && len(sub.state.retained) > 0 {
			states = append(states, sub.state)
		}
	}
	s.idle = len(states) == 0
	return states
}

// readOverrides returns the overrides for the retained instances of the states at the revision of f,
// by key. It returns nil if they cannot have changed.
func (s *session) readOverrides(states []*topicState, f *follow.Frame, now time.Time) (map[string]*discovery.Override, error) {
	u, prefixes := s.u, map[string]bool{}
	for _, st := range states {
		for _, it := range st.retained {
			if it.view == nil {
				continue
			}
			// Whoever may follow a service may read its overrides.
			if prefixes[discovery.NodeOverrideKey("")] = true; st.sub.topic.kind == kindService {
				prefixes[discovery.Ref{NS: it.NS, Svc: it.Svc}.OverrideKey()] = true
			}
		}
	}
	if len(prefixes) == 0 {
		s.stopWatching()
		return nil, nil
	}
	if s.unwatch == nil {
		s.watchOverrides()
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
	overrides := map[string]*discovery.Override{}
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
				o, _ := discovery.DecodeOverride(discovery.Ref{}, kv.Value) // on error, o takes the instance out of service
				overrides[kv.Key] = &o
			}
		}
	}
	s.readRev, s.readAt = f.Rev, now
	return overrides, nil
}

// watchOverrides asks the stream for a frame whenever an override changes.
func (s *session) watchOverrides() {
	ctx, cancel := context.WithCancel(s.u.ctx)
	var (
		watches sync.WaitGroup
		mu      sync.Mutex // serializes the writes to changedRev
	)
	for _, prefix := range []string{discovery.NodeOverrideKey(""), keyspace.Overrides} {
		watches.Go(func() {
			c, err := cache.Open(ctx, cache.Config{Client: s.u.c.cfg.Client, Prefix: prefix})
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

// updateRetained drops the retained items that another topic shows to be replaced, and applies the
// overrides to the rest, unless overrides is nil. The caller holds Catalog.publishing.
func (s *session) updateRetained(overrides map[string]*discovery.Override, rev int64) {
	u, witnesses := s.u, map[Topic]replacements{}
	replacedIn := func(t Topic, it *item) bool {
		r, ok := witnesses[t]
		if !ok {
			u.mu.Lock()
			if t.valid() && (u.mu.subs[t] != nil || len(u.mu.subs) < maxLasting) {
				if st := u.addLocked(t).state; st != nil {
					r = st.replacements()
				}
			}
			u.mu.Unlock()
			witnesses[t] = r
		}
		return r.cover(it)
	}
	for _, st := range s.retaining() {
		kind, items := st.sub.topic.kind, make([]*item, 0, len(st.retained))
		for _, it := range st.retained {
			if it.view != nil && kind != kindService && replacedIn(ServiceTopic(it.NS, it.Svc), it) ||
				it.Kind == follow.Host && kind == kindAddr && replacedIn(NodeTopic("", it.ID), it) {
				continue
			}
			if v := it.view; v != nil && overrides != nil {
				node := v.Instance.Node
				o := overrides[v.Instance.Ref().OverrideKey()].OnNode(node, overrides[discovery.NodeOverrideKey(node)])
				if !sameOverride(o, v.Override) {
					it = retainedItem(retainedRecordOf(v, o, rev), it.host.RetainedSince)
				}
			}
			items = append(items, it)
		}
		if !slices.Equal(items, st.retained) {
			st.sub.state, u.staged = st.withRetained(items, rev), append(u.staged, st.sub)
		}
	}
}
