package catalog

import (
	"cmp"
	"encoding/json"
	"net/netip"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/protocol/follow"
)

// A follower retains instances and the addresses of hosts by the rules in retain.go. What it retains
// always comes from the snapshot that it serves, whether that is partial or whole: a topic inherits
// from it with its first state in a history, and the whole copy with each listing.

// An estate is a served snapshot whose instances and hosts the next snapshot may retain.
type estate struct {
	served *Snapshot
	// whole has the local instances and hosts of served in the form of a whole copy.
	whole *Snapshot
	// replaced is set if the successor has another history. Otherwise, it inherits only what is
	// retained already.
	replaced bool
}

// estateOf returns the estate of served, which may be nil, for a snapshot of the given history. It
// returns nil if there is nothing to retain.
func estateOf(served *Snapshot, history string) *estate {
	if served == nil {
		return nil
	}
	e := &estate{served: served, whole: served, replaced: served.history != history && served.history != "" && history != ""}
	switch {
	case !e.replaced && served.firstRetained.IsZero() && (served.part == nil || served.part.retaining == 0):
		return nil
	case served.part == nil:
		return e
	}
	b := newBuilder(nil)
	for st := range served.part.topics.all() {
		for _, it := range st.retained {
			b.addItem(it)
		}
	}
	for st := range served.part.topics.all() {
		for _, it := range st.items {
			if e.replaced && it.DC == "" {
				b.addItem(it)
			}
		}
	}
	e.whole = b.publish(served.rev, served.syncedAt)
	return e
}

// addItem adds an item's instance and host. Add the retained items first: others replace them.
func (b *builder) addItem(it *item) {
	if it.host.Addr != "" {
		b.putHost(it.node(), it.host)
	}
	if it.view == nil || it.view.Instance.Worker {
		return
	}
	ref := it.view.Instance.Ref()
	if !it.retained() && b.snap.retains(ref, true) {
		b.release(ref.NS, ref.Svc, 0)
	}
	b.place(ref, new(*it.view), 0)
	if it.retained() {
		b.service(ref.NS, ref.Svc).RetainedSince = it.host.RetainedSince
		b.snap.noteRetained(it.host.RetainedSince)
	}
}

// inherit replaces what the snapshot being built retains with the estate of a partial snapshot. It
// reports false, and does nothing, unless the catalog belongs to a follower that serves one.
func (m *mirror) inherit(rev int64) bool {
	if m.c.served == nil {
		return false
	}
	served := m.c.served()
	if served == nil || served.part == nil {
		return false
	}
	if old := m.c.snap.Load(); m.resumed {
		for _, v := range old.services.all() {
			if m.b.snap.retains(discovery.Ref{NS: v.NS, Svc: v.Name}, true) {
				m.b.release(v.NS, v.Name, rev)
			}
		}
		for node := range old.hosts.all() {
			if h, _ := m.b.snap.hosts.get(node); !h.RetainedSince.IsZero() {
				m.b.deleteHost(node)
			}
		}
	}
	if e := estateOf(served, m.b.snap.history); e != nil {
		m.retainFrom(e.whole, e.replaced, rev)
	}
	return true
}

// items returns the items that a topic inherits at revision rev. Leases and overrides are dropped.
func (e *estate) items(t Topic, rev int64, now time.Time) (kept []*item) {
	keep := func(r *follow.Record, since time.Time) {
		if e.replaced || !since.IsZero() {
			kept = append(kept, retainedItem(r, cmp.Or(since, now)))
		}
	}
	var (
		instances []*InstanceView
		nodes     []string
	)
	switch s := e.whole; {
	case t.kind == kindService:
		if v := s.Service(t.scope, t.name); v != nil {
			instances = v.Instances
		}
	case t.scope != "":
	case t.kind == kindNode:
		instances, nodes = s.Node(t.name), []string{t.name}
	case t.kind == kindAddr:
		for ref := range s.At(t.ip).All() {
			instances = append(instances, s.Instance(ref.NS, ref.Svc, ref.ID))
		}
		nodes = s.HostsAt(t.ip)
	case t.kind == kindNames:
		for _, n := range e.names() {
			value, _ := json.Marshal(n) // plain values always marshal
			keep(&follow.Record{Key: follow.Key{Kind: follow.Name, NS: n.NS, Svc: n.Name}, Value: value}, n.RetainedSince)
		}
	}
	for _, v := range instances {
		in := &v.Instance
		if nodes = append(nodes, in.Node); !v.drained() {
			keep(retainedRecordOf(v, nil, rev), e.whole.Service(in.NS, in.Svc).RetainedSince)
		}
	}
	for _, node := range nodes {
		if h, ok := e.whole.Host(node); ok && !h.Lost {
			keep(&follow.Record{Key: follow.Key{Kind: follow.Host, ID: node}, Addr: h.Addr, Details: h.details.Encode()}, h.RetainedSince)
		}
	}
	return sortItems(kept)
}

// names returns the summaries of the services that have instances which are not drained. A partial
// snapshot may have the summary of a service without its instances.
func (e *estate) names() (names []ServiceSummary) {
	seen := map[ServiceName]bool{}
	for _, s := range []*Snapshot{e.served, e.whole} {
		for n := range s.Names("") {
			v := e.served.Service(n.NS, n.Name)
			if name := (ServiceName{n.NS, n.Name}); n.HasInstances && !seen[name] &&
				(v == nil || slices.ContainsFunc(v.Instances, func(i *InstanceView) bool { return !i.drained() })) {
				seen[name], names = true, append(names, n)
			}
		}
	}
	return names
}

// retainedRecordOf returns the record of a retained instance with the given override, if any.
func retainedRecordOf(v *InstanceView, o *discovery.Override, rev int64) *follow.Record {
	in := &v.Instance
	r := &follow.Record{
		Key:   follow.Key{Kind: follow.Instance, NS: in.NS, Svc: in.Svc, ID: in.ID},
		Value: in.Encode(), Suspect: v.Suspect, Early: v.contact.early, Serving: discovery.Effective(in, v.Health, o, v.Suspect).Serving(), Rev: rev,
	}
	if v.Health != nil {
		r.Health = v.Health.Encode()
	}
	if o != nil {
		r.Override = o.Encode()
	}
	return r
}

// withRetained returns a copy of st that retains the given items, unless they have been replaced.
func (st *topicState) withRetained(items []*item, rev int64) *topicState {
	n := &topicState{sub: st.sub, history: st.history, digest: st.digest, rev: rev, items: st.items, retained: items}
	n.dropReplaced()
	n.derive(st)
	return n
}

// dropReplaced removes the retained items for which the topic has a replacement.
func (st *topicState) dropReplaced() {
	if len(st.retained) > 0 {
		st.retained = slices.DeleteFunc(slices.Clone(st.retained), st.replacements().cover)
	}
}

// replacements holds the keys that some topics show to be in the cluster. The key of a name stands
// for all instances of that service.
type replacements map[follow.Key]bool

func (st *topicState) replacements() replacements {
	r := replacements{}
	for _, it := range st.items {
		if it.DC != "" {
			continue
		}
		if it.host.Addr != "" {
			r[follow.Key{Kind: follow.Host, ID: it.node()}] = true
		}
		if it.view != nil {
			r[it.Key] = true
		}
		if it.view != nil && !it.view.Instance.Worker || it.summary != nil && it.summary.HasInstances {
			r[follow.Key{Kind: follow.Name, NS: it.NS, Svc: it.Svc}] = true
		}
	}
	return r
}

// cover reports whether a retained item has been replaced.
func (r replacements) cover(it *item) bool {
	return r[it.Key] || r[follow.Key{Kind: follow.Name, NS: it.NS, Svc: it.Svc}]
}

// isAt reports whether the item's host has the given address.
func (it *item) isAt(ip netip.Addr) bool {
	own, err := netip.ParseAddr(it.host.Addr)
	return err == nil && AddrTopic("", own).ip == ip
}

// addRetained adds the retained instances to the local service.
func (st *topicState) addRetained() {
	if !slices.ContainsFunc(st.retained, func(it *item) bool { return it.view != nil }) {
		return
	}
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
	v.selectAll(b.addToNode)
	st.sites = slices.Insert(st.sites, 0, serviceSite{view: v})
}

// expire returns the state without the items that were retained at or before limit. It returns st
// itself if there are none.
func (st *topicState) expire(limit time.Time) *topicState {
	expired := func(it *item) bool { return !it.host.RetainedSince.After(limit) }
	if !slices.ContainsFunc(st.retained, expired) {
		return st
	}
	return st.withRetained(slices.DeleteFunc(slices.Clone(st.retained), expired), st.rev)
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
