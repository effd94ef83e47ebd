package catalog

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
)

// A partial holds the followed topics at one revision. It is immutable, and a partial snapshot
// shares it with its replicas of other data centres.
type partial struct {
	cluster *follow.Cluster
	topics  ordered[*topicState] // sorted by compareTopics
	// hosts holds an item with the address of each host that any topic mentions. located holds the
	// instances of the address topics. Several topics may have the same host or instance, and these
	// indexes take a tenth of the memory of a trie.
	hosts, located ordered[counted]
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

// byHost locates a host in partial.hosts.
func byHost(dc, node string) func(counted) int {
	return func(c counted) int { return cmp.Or(strings.Compare(c.node(), node), strings.Compare(c.DC, dc)) }
}

// byKey locates an instance in partial.located.
func byKey(k *follow.Key) func(counted) int {
	return func(c counted) int { return compareKeys(&c.Key, k) }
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

// hides reports whether the snapshot must report a local topic as absent although its indexes may
// have entries for it. A retained instance is in all indexes, whichever of its topics are known.
func (s *Snapshot) hides(t Topic) bool {
	return s.part != nil && s.retaining() && s.part.topic(t) == nil
}

// shows reports whether readers may see a stored service.
func (s *Snapshot) shows(v *ServiceView) bool {
	return s.part == nil || v.RetainedSince.IsZero() || !s.hides(ServiceTopic(v.NS, v.Name))
}

// locatedInstance returns an instance of a service that a partial snapshot does not show, or nil.
func (s *Snapshot) locatedInstance(ns, svc, id string) *InstanceView {
	ns = cmp.Or(ns, registry.DefaultNamespace)
	if c, ok := s.part.located.get(byKey(&follow.Key{Kind: follow.Instance, DC: s.site(), NS: ns, Svc: svc, ID: id})); ok {
		return c.view
	}
	if v := s.stored(ns, svc); v != nil {
		return v.Instance(id)
	}
	return nil
}

// covers reports whether an instance of the local data centre belongs to any of the topics.
func (p *partial) covers(in *registry.Instance) bool {
	return p.topic(ServiceTopic(in.NS, in.Svc)) != nil || p.topic(NodeTopic("", in.Node)) != nil ||
		slices.ContainsFunc(in.Endpoints, func(e registry.Endpoint) bool { return p.coversAddr(e.Addr) })
}

func (p *partial) coversAddr(addr string) bool {
	ip, err := netip.ParseAddr(addr)
	return err == nil && p.topic(AddrTopic("", ip)) != nil
}

// contentOf returns the instances and the names of the hosts that the local snapshot s has for a
// topic, even if it hides them.
func (s *Snapshot) contentOf(t Topic) (instances []*InstanceView, hosts []string) {
	switch {
	case t.kind == kindService:
		if v := s.stored(t.scope, t.name); v != nil {
			instances = v.Instances
		}
	case t.scope != "":
	case t.kind == kindNode:
		if l, ok := s.nodes.get(t.name); ok {
			instances = l.views
		}
		hosts = []string{t.name}
	case t.kind == kindAddr:
		l, _ := s.addrs.get(addrKey(t.ip))
		for ref := range l.All() {
			if i := s.Instance(ref.NS, ref.Svc, ref.ID); i != nil {
				instances = append(instances, i)
			}
		}
		l, _ = s.hostAddrs.get(addrKey(t.ip))
		for ref := range l.All() {
			hosts = append(hosts, ref.ID)
		}
	}
	return instances, hosts
}
