package catalog

import (
	"slices"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/follow"
)

// A followed topic retains instances and the addresses of hosts by the rules of a whole copy; see
// retain.go. Only service topics retain instances, because other topics do not show whether a
// service has been registered again.

// retainable returns the items of st that may be retained in n, the topic's first state after a
// restore. Leases and overrides are dropped.
func (st *topicState) retainable(n *topicState, now time.Time) []*item {
	kept := slices.Clone(st.retained)
	for _, it := range st.items {
		if it.DC != "" {
			continue
		}
		if it.host.Addr != "" && !it.host.Lost {
			kept = append(kept, retainedItem(&follow.Record{Key: follow.Key{Kind: follow.Host, ID: it.node()}, Addr: it.host.Addr}, now))
		}
		v := it.view
		if n.sub.topic.kind == kindService && v != nil && !v.Instance.Worker &&
			v.Status != discovery.StatusDraining && v.Status != discovery.StatusMaintenance {
			r := it.record()
			r.Override, r.Lease, r.Addr, r.Rev = nil, 0, "", n.rev
			kept = append(kept, retainedItem(&r, now))
		}
	}
	return sortItems(kept)
}

// dropReplaced removes the retained items for which the cluster has a replacement.
func (st *topicState) dropReplaced() {
	if len(st.retained) == 0 {
		return
	}
	registered, recorded := false, map[string]bool{}
	for _, it := range st.items {
		if it.DC == "" {
			registered = registered || it.view != nil && !it.view.Instance.Worker
			recorded[it.node()] = recorded[it.node()] || it.host.Addr != ""
		}
	}
	st.retained = slices.DeleteFunc(slices.Clone(st.retained), func(it *item) bool {
		if it.Kind == follow.Host {
			return recorded[it.ID]
		}
		_, isWorker := findItem(st.items, it.Key)
		return registered || isWorker
	})
}

// addRetained adds the retained instances to the local service.
func (st *topicState) addRetained() {
	if !slices.ContainsFunc(st.retained, func(it *item) bool { return it.view != nil }) {
		return
	}
	// A builder applies the protect threshold, which the member has not done for these instances.
	b, local := newBuilder(nil), st.service("")
	if local != nil {
		if local.HasPolicy {
			b.putPolicy(local.Policy, local.policyRev)
		}
		for _, w := range local.Workers {
			b.place(w.Instance.Ref(), new(*w), st.rev)
		}
		st.sites = st.sites[1:]
	}
	var since time.Time
	ns, name := st.sub.topic.scope, st.sub.topic.name
	for _, it := range st.retained {
		if it.view != nil {
			b.place(discovery.Ref{NS: ns, Svc: name, ID: it.ID}, new(*it.view), st.rev)
			since = it.host.RetainedSince
		}
	}
	v := b.service(ns, name)
	v.RetainedSince = since
	st.sites = slices.Insert(st.sites, 0, serviceSite{view: v})
}

// expire returns the state without the items that were retained at or before limit. It returns st
// itself if there are none.
func (st *topicState) expire(limit time.Time) *topicState {
	expired := func(it *item) bool { return !it.host.RetainedSince.After(limit) }
	if !slices.ContainsFunc(st.retained, expired) {
		return st
	}
	n := &topicState{sub: st.sub, history: st.history, digest: st.digest, rev: st.rev, items: st.items}
	n.retained = slices.DeleteFunc(slices.Clone(st.retained), expired)
	n.derive(st)
	return n
}

// expireTopics removes the retained items whose time is up from the partial snapshot that d builds.
// It also schedules the next expiry.
func (u *follower) expireTopics(d *draft, now time.Time) {
	if d.retaining == 0 {
		return
	}
	var expired []*topicState
	dropped := 0
	for st := range d.topics.all() {
		n := st.expire(now.Add(-u.c.retention()))
		for _, it := range n.retained {
			u.schedule(it.host.RetainedSince.Add(u.c.retention()))
		}
		if n == st {
			continue
		}
		if expired = append(expired, n); st.sub.state == st {
			st.sub.state = n
		}
		if v := st.service(""); v != nil && !v.RetainedSince.IsZero() {
			dropped++
		}
	}
	for _, st := range expired {
		d.put(st)
	}
	if dropped > 0 {
		u.c.logger.Warn(retentionEnded, "services", dropped)
	}
}
