package catalog

import (
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/protocol/follow"
)

// A partial holds the followed topics at one revision. It is immutable, and a partial snapshot
// shares it with its replicas of other data centres.
type partial struct {
	cluster *follow.Cluster
	topics  ordered[*topicState] // sorted by compareTopics
	// hosts holds an item with the address of each host that any topic mentions. located holds the
	// instances of the address topics.
	hosts, located ordered[counted]
	// retaining counts the topics with retained items.
	retaining int
}

// counted is an element of an index. n is the number of items that imply the element.
type counted struct {
	*item
	n int
}

// topic returns the state of t, or nil if t is not known.
func (p *partial) topic(t Topic) *topicState {
	st, _ := p.topics.get(func(st *topicState) int { return compareTopics(&st.sub.topic, &t) })
	return st
}

// byHost locates a host in partial.hosts. A retained address follows the current one.
func byHost(c counted, dc, node string, retained bool) int {
	if order := strings.Compare(c.node(), node); order != 0 {
		return order
	}
	switch order := strings.Compare(c.DC, dc); {
	case order != 0 || c.retained() == retained:
		return order
	case retained:
		return -1
	}
	return 1
}

// site returns the name under which topics know the snapshot's data centre.
func (s *Snapshot) site() string {
	if s.replica {
		return s.dc
	}
	return ""
}

// resolve returns the form in which t is followed. ok is false if t cannot have any content, because
// it is malformed or its data centre is not linked.
func (s *Snapshot) resolve(t Topic) (_ Topic, ok bool) {
	switch {
	case t.kind == kindService || t.kind == kindAll:
	case t.scope == "":
		t.scope = s.site()
	case s.part == nil:
		if t.scope == s.dc {
			t.scope = ""
		}
	case t.scope == s.part.cluster.DC:
		t.scope = ""
	case !slices.ContainsFunc(s.part.cluster.Links, func(l follow.Link) bool { return l.Name == t.scope }):
		return t, false
	}
	return t, t.valid()
}

// knows implements Knows for the snapshots of a follower.
func (s *Snapshot) knows(t Topic) bool {
	if t.kind == kindAll {
		s.follower.all.markUsed()
		return s.part == nil
	}
	t, ok := s.resolve(t)
	switch {
	case !ok:
	case s.part == nil:
		s.follower.noteUse(s, t)
	default:
		st := s.part.topic(t)
		if st == nil {
			return false
		}
		st.sub.markUsed()
	}
	return true
}

// The methods below implement those of Snapshot for a partial snapshot.

var emptyListing listing

// listing returns the answers of a topic of the snapshot's data centre.
func (s *Snapshot) listing(t Topic) *listing {
	t.scope = s.site()
	if st := s.part.topic(t); st != nil {
		return st.listing
	}
	return &emptyListing
}

func (s *Snapshot) nodeListing(node string) *listing { return s.listing(NodeTopic("", node)) }

func (s *Snapshot) addrListing(ip netip.Addr) *listing { return s.listing(AddrTopic("", ip)) }

func (s *Snapshot) locatedInstance(ns, svc, id string) *InstanceView {
	k := follow.Key{Kind: follow.Instance, DC: s.site(), NS: ServiceTopic(ns, svc).scope, Svc: svc, ID: id}
	if c, ok := s.part.located.get(func(c counted) int { return compareKeys(&c.Key, &k) }); ok {
		return c.view
	}
	return nil
}

func (s *Snapshot) followedHost(node string) (Host, bool) {
	for _, retained := range []bool{false, true} {
		if c, ok := s.part.hosts.get(func(c counted) int { return byHost(c, s.site(), node, retained) }); ok {
			return c.host, true
		}
	}
	return Host{}, false
}

// hostNames iterates over the nodes for which Host may report an address.
func (s *Snapshot) hostNames() iter.Seq[string] {
	return func(yield func(string) bool) {
		if s.part == nil {
			for node := range s.hosts.all() {
				if !yield(node) {
					return
				}
			}
			return
		}
		last := ""
		for c := range s.part.hosts.all() {
			if c.DC == s.site() && c.node() != last {
				if last = c.node(); !yield(last) {
					return
				}
			}
		}
	}
}

func (s *Snapshot) followedNodes() (nodes []string) {
	for st := range s.part.topics.all() {
		if t := &st.sub.topic; t.kind == kindNode && t.scope == s.site() && len(st.instances) > 0 {
			nodes = append(nodes, t.name)
		}
	}
	return nodes
}

// views iterates over the services that the snapshot holds, in no particular order.
func (s *Snapshot) views() iter.Seq[*ServiceView] {
	return func(yield func(*ServiceView) bool) {
		if s.part == nil {
			for _, v := range s.services.all() {
				if !yield(v) {
					return
				}
			}
			return
		}
		for st := range s.part.topics.all() {
			if v := st.service(s.site()); v != nil && !yield(v) {
				return
			}
		}
	}
}

// claims returns the claims to an alias, sorted by namespace and name.
func (s *Snapshot) claims(alias string) []*item {
	if s.base == nil {
		return nil
	}
	return s.base.claims[alias]
}

// nameItems returns the records of the names topic, which are sorted by namespace and name.
func (s *Snapshot) nameItems() []*item {
	return s.listing(NamesTopic("")).names
}
