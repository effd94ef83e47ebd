package catalog

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk/cache"
)

// A draft derives one partial from the previous one, and notes the difference.
type draft struct {
	partial
	e  *edit
	ch Change
	// changed is set if any topic was added, replaced or removed.
	changed bool
}

func newDraft(from *Snapshot) *draft {
	d := &draft{e: new(edit)}
	if from != nil {
		d.partial = *from.part
	}
	return d
}

// put adds or replaces the state of a topic.
func (d *draft) put(st *topicState) {
	t := &st.sub.topic
	old := d.topic(*t)
	if old == st {
		return
	}
	d.topics.set(d.e, st, func(o *topicState) int { return compareTopics(&o.sub.topic, t) })
	if d.changed = true; old == nil {
		if old = new(topicState); t.kind != kindBase {
			d.ch.Learned = append(d.ch.Learned, *t)
			d.report(t)
		}
	}
	differs := d.reindex(t, old, st)
	if t.kind != kindService {
		if differs {
			d.report(t)
		}
		return
	}
	name := ServiceName{t.scope, t.name}
	// A blocking query must also learn of a revision that has risen by itself.
	if old.service("") != st.service("") || !differs && old.rev != st.rev && st.service("") != nil {
		d.report(t)
	}
	for _, sites := range [][]serviceSite{old.sites, st.sites} {
		if slices.ContainsFunc(sites, func(s serviceSite) bool { return s.dc != "" && old.service(s.dc) != st.service(s.dc) }) {
			d.ch.Far = append(d.ch.Far, name)
		}
	}
}

// remove makes a topic unknown. It reports whether the topic was known.
func (d *draft) remove(t *Topic) bool {
	old := d.topic(*t)
	if old == nil {
		return false
	}
	d.topics.remove(d.e, func(o *topicState) int { return compareTopics(&o.sub.topic, t) })
	hosts := len(d.ch.Hosts)
	d.reindex(t, old, new(topicState))
	d.changed, d.ch.Hosts = true, d.ch.Hosts[:hosts]
	return true
}

// report adds a changed topic to the Change.
func (d *draft) report(t *Topic) {
	switch t.kind {
	case kindService:
		d.ch.Services = append(d.ch.Services, ServiceName{t.scope, t.name})
	case kindNode:
		d.ch.Hosts = append(d.ch.Hosts, HostName{t.scope, t.name})
	case kindNames:
		d.ch.Names = append(d.ch.Names, t.scope)
	case kindBase, kindAddr, kindAll:
		d.ch.unlisted = true
	}
}

// reindex updates the indexes for a topic's new state. It reports whether any item differs.
func (d *draft) reindex(t *Topic, old, st *topicState) (differs bool) {
	d.retaining += min(len(st.retained), 1) - min(len(old.retained), 1)
	for _, lists := range [][2][]*item{{old.items, st.items}, {old.retained, st.retained}} {
		for was, is := range pairItems(lists[0], lists[1]) {
			if was == is {
				continue
			}
			differs = true
			// A host that merely enters or leaves a service has not changed.
			it := cmp.Or(is, was)
			if it.Kind == follow.Host || was != nil && is != nil && was.node() == is.node() && was.host != is.host {
				d.ch.Hosts = append(d.ch.Hosts, HostName{it.DC, it.node()})
			}
			if was == nil || is == nil || was.host != is.host || was.node() != is.node() {
				d.countHost(was, -1)
				d.countHost(is, 1)
			}
			if t.kind == kindAddr {
				d.countLocated(was, -1)
				d.countLocated(is, 1)
			}
		}
	}
	return differs
}

func (d *draft) countHost(it *item, by int) {
	if it != nil && it.host.Addr != "" {
		d.count(&d.hosts, it, by, func(c counted) int { return byHost(c, it.DC, it.node(), it.retained()) })
	}
}

func (d *draft) countLocated(it *item, by int) {
	if it != nil && it.view != nil {
		d.count(&d.located, it, by, func(c counted) int { return compareKeys(&c.Key, &it.Key) })
	}
}

// count adds an item to an index or takes it out. The element keeps the item that was added last.
// That item is current, because all topics of a snapshot are at the same revision.
func (d *draft) count(index *ordered[counted], it *item, by int, compare func(counted) int) {
	c, _ := index.get(compare)
	if c.n += by; by > 0 {
		c.item = it
	}
	if c.n > 0 {
		index.set(d.e, c, compare)
	} else {
		index.remove(d.e, compare)
	}
}

// assemble returns a snapshot of p, with a replica for each link if links are followed.
func (u *follower) assemble(p *partial, now time.Time) *Snapshot {
	bases := p.topic(Topic{kind: kindBase}).bases
	site := func(dc string) *Snapshot {
		s := &Snapshot{
			rev: u.rev, first: u.floor, syncedAt: u.syncedAt, history: p.cluster.History, fromFile: u.fromFile,
			dc: cmp.Or(dc, p.cluster.DC), replica: dc != "", follower: u, part: p, base: bases[dc],
		}
		if s.base != nil {
			s.namespaces, s.branches = s.base.namespaces, s.base.branches
		}
		return s
	}
	s := site("")
	if p.retaining > 0 {
		s.addRetainedNamespaces()
	}
	if !u.followsLinks.Load() || p.cluster.DC == "" || !p.cluster.LinksKnown {
		return s
	}
	var next time.Time
	s.links, next = ageLinks(u.links, now, cmp.Or(max(u.c.cfg.MaxAge, 0), cache.DefaultMaxAge))
	for i := range s.links.all {
		s.links.all[i].snap = site(s.links.all[i].Name)
	}
	if !next.IsZero() {
		u.schedule(next)
	}
	return s
}

// addRetainedNamespaces adds the namespaces of retained services, which the member may not have.
func (s *Snapshot) addRetainedNamespaces() {
	e := new(edit)
	for v := range s.views() {
		if !s.HasNamespace(v.NS) {
			s.namespaces.set(e, v.NS, 1)
		}
	}
	for _, it := range s.nameItems() {
		if it.retained() && !s.HasNamespace(it.NS) {
			s.namespaces.set(e, it.NS, 1)
		}
	}
}

// decodeLinks returns the links of a cluster, without their replicas and ages. As in
// replica.setCursor, a time in the future counts as the time at which it was first seen.
func decodeLinks(cluster *follow.Cluster, old []Link, now time.Time) []Link {
	links := make([]Link, len(cluster.Links))
	for i, l := range cluster.Links {
		cursor, _ := linkstate.DecodeCursor(l.Cursor) // on error, cursor.Error is set
		links[i] = Link{Name: l.Name, Heard: l.Heard, SourceRev: cursor.Source.Revision, Error: cursor.Error, cursor: &cursor}
		if l.Heard.After(now) {
			links[i].Heard = now
		}
		for _, o := range old {
			if o.Name == l.Name && !o.Heard.IsZero() && o.cursor.Heard.Equal(cursor.Heard) && o.Heard.Before(links[i].Heard) {
				links[i].Heard = o.Heard
			}
		}
	}
	return links
}

// finish completes the Change between two partial snapshots. old may be nil.
func (d *draft) finish(old, s *Snapshot) Change {
	ch := d.ch
	ch.Old, ch.New = old, s
	if old != nil {
		for _, l := range slices.Concat(old.Links(), s.Links()) {
			before, was := old.Link(l.Name)
			after, is := s.Link(l.Name)
			if was != is || before.Heard.IsZero() != after.Heard.IsZero() || before.Stale != after.Stale || before.Expired != after.Expired {
				ch.addReplica(l)
			}
		}
	}
	if s.links == nil && (old == nil || old.links == nil) {
		ch.Far = nil
	}
	ch.compact()
	return ch
}

// addReplica lists all services and hosts of a linked data centre as changed.
func (c *Change) addReplica(l Link) {
	for v := range l.snap.views() {
		c.Far = append(c.Far, ServiceName{v.NS, v.Name})
	}
	for node := range l.snap.hostNames() {
		c.Hosts = append(c.Hosts, HostName{l.Name, node})
	}
	if l.snap.part == nil {
		return
	}
	for _, node := range l.snap.followedNodes() {
		c.Hosts = append(c.Hosts, HostName{l.Name, node})
	}
	if l.snap.part.topic(NamesTopic(l.Name)) != nil {
		c.Names = append(c.Names, l.Name)
	}
}

// compact removes duplicates from the lists.
func (c *Change) compact() {
	byName := func(a, b ServiceName) int {
		return cmp.Or(strings.Compare(a.NS, b.NS), strings.Compare(a.Name, b.Name))
	}
	slices.SortFunc(c.Services, byName)
	slices.SortFunc(c.Far, byName)
	slices.SortFunc(c.Hosts, func(a, b HostName) int { return cmp.Or(strings.Compare(a.DC, b.DC), strings.Compare(a.Node, b.Node)) })
	slices.Sort(c.Names)
	c.Services, c.Far, c.Hosts, c.Names = slices.Compact(c.Services), slices.Compact(c.Far), slices.Compact(c.Hosts), slices.Compact(c.Names)
}
