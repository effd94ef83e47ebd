package hub

import (
	"iter"
	"net/netip"
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// A view is an immutable snapshot with the replicas of all linked data centres.
type view struct {
	local *catalog.Snapshot
	sites []site // the local data centre first
	rev   int64  // the highest revision of the sites

	// cluster is for callers that may read the replicas, and localCluster for all others.
	cluster, localCluster *follow.Cluster
	// shape increases when cluster changes in a way that followers must learn at once.
	shape int
}

// A site is the registry of one data centre.
type site struct {
	*catalog.Snapshot
	dc     string            // empty for the local data centre
	cursor *linkstate.Cursor // nil for the local data centre
}

var emptyRegistry = catalog.NewSnapshot(0)

// newView returns the view of snap. The previous view, old, may be nil.
func newView(snap *catalog.Snapshot, old *view) *view {
	v := &view{local: snap, sites: []site{{Snapshot: snap}}, rev: snap.Rev()}
	for _, l := range snap.Links() {
		replica, cursor := l.Replica()
		s := site{replica, l.Name, cursor}
		v.sites, v.rev = append(v.sites, s), max(v.rev, s.Rev())
	}
	if old != nil {
		v.shape = old.shape
		if !sameShape(old.local, snap) {
			v.shape++
		} else if slices.EqualFunc(old.sites, v.sites, func(a, b site) bool { return a.cursor == b.cursor }) {
			v.cluster, v.localCluster = old.cluster, old.localCluster
			return v
		}
	}
	v.localCluster = &follow.Cluster{History: snap.History(), DC: snap.DC(), LinksKnown: snap.DC() == ""}
	if old != nil && old.shape == v.shape {
		v.localCluster = old.localCluster
	}
	v.cluster = &follow.Cluster{History: snap.History(), DC: snap.DC(), LinksKnown: snap.LinksKnown()}
	for i, l := range snap.Links() {
		v.cluster.Links = append(v.cluster.Links, follow.Link{Name: l.Name, Heard: l.Heard, Cursor: v.sites[1+i].cursor.Encode()})
	}
	return v
}

func sameShape(a, b *catalog.Snapshot) bool {
	return a.History() == b.History() && a.DC() == b.DC() && a.LinksKnown() == b.LinksKnown() &&
		slices.EqualFunc(a.Links(), b.Links(), func(a, b catalog.Link) bool {
			return a.Name == b.Name && a.Heard.IsZero() == b.Heard.IsZero() && a.Stale == b.Stale
		})
}

// site returns the registry of a data centre, which is empty if the data centre is not linked.
func (v *view) site(dc string) site {
	for _, s := range v.sites {
		if s.dc == dc {
			return s
		}
	}
	return site{Snapshot: emptyRegistry, dc: dc}
}

// records iterates over the records of a topic.
func (v *view) records(t *topic) iter.Seq[*follow.Record] {
	return func(yield func(*follow.Record) bool) {
		more := true
		for _, s := range v.sites {
			if everywhere := t.name.Kind == follow.BaseTopic || t.name.Kind == follow.ServiceTopic; everywhere || s.dc == t.name.DC {
				s.records(t.name, func(r *follow.Record) {
					if r = t.access.filter(s, r); more && r != nil {
						more = yield(r)
					}
				})
			}
		}
	}
}

// revOf returns a revision that is no lower than that of the topic's last change.
func (v *view) revOf(t follow.Topic) (rev int64) {
	if t.Kind != follow.ServiceTopic {
		return v.rev
	}
	for _, s := range v.sites {
		rev = max(rev, s.ServiceRev(t.NS, t.Name))
	}
	return rev
}

// records calls emit for each record that the site contributes to a topic. It may pass nil.
func (s site) records(t follow.Topic, emit func(*follow.Record)) {
	switch t.Kind {
	case follow.BaseTopic:
		for _, ns := range s.Namespaces() {
			emit(s.namespace(ns))
		}
		for v := range s.Services("") {
			for _, alias := range aliasesOf(v) {
				emit(s.alias(v, alias))
			}
		}
	case follow.ServiceTopic:
		v := s.Service(t.NS, t.Name)
		emit(s.policy(v))
		for _, i := range membersOf(v) {
			emit(s.instance(i))
		}
		n := catalog.ServiceName{NS: t.NS, Name: t.Name}
		for _, r := range s.Kept(n) {
			emit(s.kept(n, r.Instance.ID))
		}
	case follow.NodeTopic:
		emit(s.host(t.Name))
		for _, i := range slices.Concat(s.Node(t.Name), s.NodeWorkers(t.Name)) {
			emit(s.instance(i))
		}
	case follow.AddrTopic:
		ip := netip.MustParseAddr(t.Name) // the topic is valid
		for _, node := range s.HostsAt(ip) {
			emit(s.host(node))
		}
		for ref := range s.At(ip).All() {
			emit(s.instance(s.Instance(ref.NS, ref.Svc, ref.ID)))
		}
	case follow.NamesTopic:
		for v := range s.Names("") {
			emit(s.summary(v))
		}
	}
}
