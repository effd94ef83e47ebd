package catalog

import (
	"cmp"
	"slices"
	"strings"
)

// A Change describes the difference between two consecutive snapshots.
type Change struct {
	// Old is nil for the first snapshot.
	Old, New *Snapshot
	// Services lists each changed, added or removed service once, in no particular order.
	Services []ServiceName
	// Resync is set if the new snapshot comes from a full listing of the store. Even then, the
	// field Services lists only the services that have changed.
	Resync bool
	// Far lists the services that changed in a linked data centre. It also lists all services of a
	// data centre whose link changed state. See [Catalog.FollowLinks].
	Far []ServiceName
	// Hosts lists each host for which the result of [Snapshot.Host] has changed, in this data
	// centre or a linked one. The services on those hosts do not count as changed.
	// If New is partial, it also lists each followed node whose instances or workers have changed.
	Hosts []HostName

	// The remaining fields are set only under [FollowUsed].

	// Names lists the data centres whose [NamesTopic] has changed, with "" for the local one.
	Names []string
	// Learned lists the topics that New knows and Old did not. The fields above list them too.
	Learned []Topic
	// Refused lists the topics that Old knew and New does not, because the member has refused them.
	// Topics that are dropped for lack of use are not reported.
	Refused []Topic

	unlisted bool // something has changed that none of the lists covers, such as an alias
}

// add lists a topic as changed.
func (c *Change) add(t *Topic) {
	switch t.kind {
	case kindService:
		c.Services = append(c.Services, ServiceName{t.scope, t.name})
	case kindNode:
		c.Hosts = append(c.Hosts, HostName{t.scope, t.name})
	case kindNames:
		c.Names = append(c.Names, t.scope)
	case kindBase, kindAddr, kindAll:
		c.unlisted = true
	}
}

// addPlaces lists the local nodes and addresses, and the list of names, that the partial snapshot s
// knows and that differ from old.
func (c *Change) addPlaces(old, s *Snapshot) {
	for st := range s.part.topics.all() {
		t := &st.sub.topic
		if t.kind == kindService {
			continue
		}
		was, wasHosts := old.contentOf(*t)
		is, isHosts := s.contentOf(*t)
		if !slices.Equal(was, is) || !slices.Equal(wasHosts, isHosts) || *t == NamesTopic("") && old.names != s.names {
			c.add(t)
		}
	}
}

// addRelinked lists the content of each data centre that was added, was removed or has changed
// state.
func (c *Change) addRelinked() {
	for _, l := range slices.Concat(c.Old.Links(), c.New.Links()) {
		before, was := c.Old.Link(l.Name)
		after, is := c.New.Link(l.Name)
		if was != is || before.Heard.IsZero() != after.Heard.IsZero() || before.Stale != after.Stale || before.Expired != after.Expired {
			c.addReplica(l)
		}
	}
}

// addReplica lists all services and hosts of a linked data centre as changed.
func (c *Change) addReplica(l Link) {
	for v := range l.snap.views() {
		c.Far = append(c.Far, v.name())
	}
	nodes := slices.Collect(l.snap.hostNames())
	if l.snap.part != nil {
		nodes = append(nodes, l.snap.Nodes()...)
		if l.snap.part.topic(NamesTopic(l.Name)) != nil {
			c.Names = append(c.Names, l.Name)
		}
	}
	for _, node := range nodes {
		c.Hosts = append(c.Hosts, HostName{l.Name, node})
	}
}

// compact removes duplicates from the lists.
func (c *Change) compact() {
	slices.SortFunc(c.Services, compareNames)
	slices.SortFunc(c.Far, compareNames)
	slices.SortFunc(c.Hosts, func(a, b HostName) int { return cmp.Or(strings.Compare(a.DC, b.DC), strings.Compare(a.Node, b.Node)) })
	slices.Sort(c.Names)
	c.Services, c.Far, c.Hosts, c.Names = slices.Compact(c.Services), slices.Compact(c.Far), slices.Compact(c.Hosts), slices.Compact(c.Names)
}

// switched returns the Change between snapshots of which the second does not descend from the
// first. old may be nil. What a partial snapshot does not know is not reported.
func switched(old, s *Snapshot) Change {
	ch := Change{Old: old, New: s, Resync: true}
	if old == nil {
		old = &Snapshot{part: &partial{}}
	}
	switch {
	case s.part != nil:
		for st := range s.part.topics.all() {
			ch.compareTopic(old, st.sub.topic)
		}
	case old.part != nil:
		ch.Learned = append(ch.Learned, AllTopic())
		for st := range old.part.topics.all() {
			ch.compareTopic(old, st.sub.topic)
		}
		fallthrough
	default:
		for _, side := range []*Snapshot{old, s} {
			for v := range side.views() {
				ch.compareService(old, v.name())
			}
		}
	}
	hosts := slices.Collect(s.hostNames())
	links := s.Links()
	if s.part == nil || old.part != nil {
		hosts, links = slices.AppendSeq(hosts, old.hostNames()), slices.Concat(links, old.Links())
	}
	for _, node := range hosts {
		was, _ := old.Host(node)
		if is, _ := s.Host(node); is != was {
			ch.Hosts = append(ch.Hosts, HostName{Node: node})
		}
	}
	for _, l := range links {
		ch.addReplica(l)
	}
	ch.compact()
	return ch
}

// compareTopic adds t to the change, unless it is a service that is the same in the old snapshot.
func (c *Change) compareTopic(old *Snapshot, t Topic) {
	learned := old.part != nil && old.part.topic(t) == nil && t.kind != kindBase
	if learned {
		c.Learned = append(c.Learned, t)
	}
	if t.kind == kindService && !learned {
		c.compareService(old, ServiceName{t.scope, t.name})
		return
	}
	c.add(&t)
}

func (c *Change) compareService(old *Snapshot, n ServiceName) {
	was, is := old.Service(n.NS, n.Name), c.New.Service(n.NS, n.Name)
	if was != is && (was == nil || is == nil || old.history != c.New.history || !sameService(was, is)) {
		c.Services = append(c.Services, n)
	}
}
