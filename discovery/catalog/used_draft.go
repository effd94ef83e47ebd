package catalog

import (
	"cmp"
	"slices"

	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
)

// A draft feeds the changed records of topics to one builder for each data centre, and notes what
// consumers must learn. Each topic fills only the index that answers its own questions. A service's
// instances, for example, are not added to their nodes, whose other instances may be unknown.
type draft struct {
	part *partial
	e    *edit
	// from holds the previous snapshot of each data centre that has one.
	from     []*Snapshot
	builders []*builder
	ch       Change
	// changed is set if any topic was added, replaced or removed.
	changed bool
}

// site returns the builder of a data centre.
func (d *draft) site(dc string) *builder {
	for _, b := range d.builders {
		if b.snap.site() == dc {
			return b
		}
	}
	b := newBuilder(findSite(d.from, dc))
	b.snap.part = d.part
	d.builders = append(d.builders, b)
	return b
}

// findSite returns the snapshot of a data centre, or an empty one.
func findSite(sites []*Snapshot, dc string) *Snapshot {
	if i := slices.IndexFunc(sites, func(s *Snapshot) bool { return s.site() == dc }); i >= 0 {
		return sites[i]
	}
	return &Snapshot{dc: dc, replica: dc != ""}
}

// put adds or replaces the state of a topic.
func (d *draft) put(st *topicState) {
	t := &st.sub.topic
	old := d.part.topic(*t)
	if old == st {
		return
	}
	d.part.topics.set(d.e, st, func(o *topicState) int { return compareTopics(&o.sub.topic, t) })
	d.changed = true
	if old == nil {
		d.feed(t, nil, st.items, st.rev)
		if t.kind != kindBase {
			d.ch.Learned = append(d.ch.Learned, *t)
		}
		d.ch.add(t)
		return
	}
	differs := d.feed(t, old.items, st.items, st.rev)
	switch {
	case t.kind != kindService && differs:
		d.ch.add(t)
	case t.kind == kindService && !differs && old.rev != st.rev && findSite(d.from, "").stored(t.scope, t.name) != nil:
		d.ch.add(t) // a blocking query must also learn of a revision that has risen by itself
	}
}

// remove makes a topic unknown. It reports whether the topic was known.
func (d *draft) remove(t *Topic) bool {
	old := d.part.topic(*t)
	if old == nil {
		return false
	}
	d.part.topics.remove(d.e, func(o *topicState) int { return compareTopics(&o.sub.topic, t) })
	hosts := len(d.ch.Hosts)
	d.feed(t, old.items, nil, old.rev)
	d.changed, d.ch.Hosts = true, d.ch.Hosts[:hosts]
	return true
}

// feed passes the difference between two lists of a topic's items to the builders. It reports
// whether there is any.
func (d *draft) feed(t *Topic, old, items []*item, rev int64) (differs bool) {
	for was, is := range pairItems(old, items) {
		if was == is {
			continue
		}
		differs = true
		b := d.site(cmp.Or(is, was).DC)
		if is != nil && b.snap.retaining() {
			b.noteItem(is, rev)
		}
		d.feedHost(was, is)
		switch t.kind { //nolint:exhaustive // the list of names is computed as a whole
		case kindService:
			b.feedService(t, was, is, rev)
		case kindNode:
			b.indexNode(was.instance(), is.instance())
		case kindAddr:
			d.countLocated(was, -1)
			d.countLocated(is, 1)
			b.feedAddr(addrKey(t.ip), was, is)
		case kindBase:
			b.feedBase(was, is)
		}
	}
	if t.kind == kindNames && (differs || len(items) == 0) {
		d.site(t.scope).renamed = true
	}
	return differs
}

// noteItem ends the retention of whatever an item shows to be in the cluster.
func (b *builder) noteItem(it *item, rev int64) {
	if it.host.Addr != "" {
		b.deleteHost(it.node()) // a partial snapshot stores only retained hosts there
	}
	if it.view != nil {
		b.noteRegistered(it.view.Instance.Ref(), it.view.Instance.Worker, rev)
	} else if it.summary != nil && it.summary.HasInstances {
		b.noteRegistered(registry.Ref{NS: it.NS, Svc: it.Svc}, false, rev)
	}
}

// The methods below replace the item was with the item is. One of them may be nil.

func (b *builder) feedService(t *Topic, was, is *item, rev int64) {
	if it := cmp.Or(is, was); it.Kind == follow.Kept {
		b.putKept(registry.Ref{NS: t.scope, Svc: t.name, ID: it.ID}, cmp.Or(is, &item{}).kept, rev)
		return
	}
	if sameContent(was, is) || !was.inService() && !is.inService() {
		return
	}
	v := b.service(t.scope, t.name)
	switch {
	case is.instance() != nil:
		b.putMember(v, is.view)
	case was.instance() != nil:
		b.removeMember(v, was.ID)
	case is != nil:
		v.setPolicy(is.policy, is.policyRev)
	default:
		v.setPolicy(nil, 0)
	}
	b.finishService(v, rev)
}

func (b *builder) feedAddr(key string, was, is *item) {
	it := cmp.Or(is, was)
	ref := registry.Ref{NS: it.NS, Svc: it.Svc, ID: it.ID}
	switch {
	case it.Kind == follow.Host && is == nil:
		b.removeAt(&b.snap.hostAddrs, key, ref)
	case it.Kind == follow.Host:
		b.addAt(&b.snap.hostAddrs, key, ref)
	case !sameListener(was.instance(), is.instance()):
		b.removeAt(&b.snap.addrs, key, ref)
		if is.instance() != nil {
			b.addAt(&b.snap.addrs, key, ref)
		}
	}
}

func (b *builder) feedBase(was, is *item) {
	switch it := cmp.Or(is, was); {
	case it.Kind == follow.Namespace && was == nil:
		addCount(b.e, &b.snap.namespaces, it.NS, 1)
	case it.Kind == follow.Namespace && is == nil:
		addCount(b.e, &b.snap.namespaces, it.NS, -1)
	case it.Kind == follow.Alias:
		service := it.NS + "/" + it.Svc
		b.removeClaim(it.ID, service)
		if is != nil {
			b.addClaim(it.ID, claim{service, is.policyRev})
		}
	}
}

func (d *draft) feedHost(was, is *item) {
	stays := was != nil && is != nil && was.node() == is.node()
	// A host that merely enters or leaves a service has not changed.
	if it := cmp.Or(is, was); it.Kind == follow.Host || stays && was.host != is.host {
		d.ch.Hosts = append(d.ch.Hosts, HostName{it.DC, it.node()})
	}
	if !stays || was.host != is.host {
		d.countHost(was, -1)
		d.countHost(is, 1)
	}
}

func (d *draft) countHost(it *item, by int) {
	if it != nil && it.host.Addr != "" {
		d.count(&d.part.hosts, it, by, byHost(it.DC, it.node()))
	}
}

func (d *draft) countLocated(it *item, by int) {
	if it.instance() != nil {
		d.count(&d.part.located, it, by, byKey(&it.Key))
	}
}

// count adds an item to an index or takes it out. The element keeps the item that was added last.
// That item is current, because all topics of a snapshot are at the same revision.
func (d *draft) count(index *ordered[counted], it *item, by int, compare func(counted) int) {
	c, _ := index.get(compare)
	c.n += by
	if by > 0 {
		c.item = it
	}
	if c.n > 0 {
		index.set(d.e, c, compare)
	} else {
		index.remove(d.e, compare)
	}
}

// finish returns the snapshots of the data centres, and adds the builders' changes to d.ch. The
// previous local snapshot, old, may be nil.
func (d *draft) finish(old *Snapshot) []*Snapshot {
	sites := d.from
	for _, b := range d.builders {
		b.finish()
		s := &b.snap
		sites = append(slices.DeleteFunc(sites, func(o *Snapshot) bool { return o.site() == s.site() }), s)
		for n := range b.changed {
			switch {
			case d.part.topic(ServiceTopic(n.NS, n.Name)) == nil: // hidden, or no longer followed
			case s.replica:
				d.ch.Far = append(d.ch.Far, n)
			default:
				d.ch.Services = append(d.ch.Services, n)
			}
		}
		// Retention alone can change the answers of the other topics.
		if !s.replica && old != nil && old.retaining() && (b.renamed || len(b.changed)+len(b.touchedHosts) > 0) {
			d.changed, d.ch.Hosts = true, append(d.ch.Hosts, b.changedHosts(old, false)...)
			d.ch.addPlaces(old, s)
		}
	}
	return sites
}
