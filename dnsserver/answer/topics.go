package answer

import (
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// Missing describes what a partial snapshot lacks to answer a question.
type Missing struct {
	// Topics lists the topics to follow before asking again. Their contents may lead to further
	// topics, for example through a CNAME.
	Topics []catalog.Topic
	// Guessed is set if the topic comes from the question alone, so that its subject may not exist.
	// A client can cause any number of such topics.
	Guessed bool
	// Index is set for a guessed service. A snapshot that knows these topics can tell whether any
	// service exists, so the caller may follow them instead of Topics.
	Index []catalog.Topic
}

// Use records that the topics behind the answer are still in use, which keeps a partial catalog
// following them. It reports whether snap knows them all. Call it when serving a cached answer.
func (b *Basis) Use(snap *catalog.Snapshot) bool {
	for _, d := range b.services {
		if !snap.Knows(catalog.ServiceTopic(d.ns, d.name)) {
			return false
		}
	}
	for i := range b.topics {
		if !snap.Knows(b.topics[i]) {
			return false
		}
	}
	return true
}

// Topics returns the topics behind the answer, including those that are missing. It may list a topic
// more than once.
func (b *Basis) Topics() []catalog.Topic {
	topics := slices.Clone(b.topics)
	for _, d := range b.services {
		topics = append(topics, catalog.ServiceTopic(d.ns, d.name))
	}
	return topics
}

// knows reports whether the snapshot knows t, and if so records that the answer depends on t.
func (b *builder) knows(t catalog.Topic) bool {
	if !b.root.Knows(t) {
		return false
	}
	b.a.Basis.topics = append(b.a.Basis.topics, t)
	return true
}

// need is like knows, but makes the answer fail if t is unknown.
func (b *builder) need(t catalog.Topic) bool {
	if b.knows(t) {
		return true
	}
	b.miss(Missing{Topics: []catalog.Topic{t}})
	return false
}

// needGuessed is like need, for a node or an address that the question names.
func (b *builder) needGuessed(t catalog.Topic) bool {
	if b.knows(t) {
		return true
	}
	b.miss(Missing{Topics: []catalog.Topic{t}, Guessed: true})
	return false
}

// miss records m unless something else is already missing. What the builder looks up after the
// first miss may be irrelevant to the real answer.
func (b *builder) miss(m Missing) {
	if b.a.Missing == nil {
		b.a.Missing = &m
	}
}

// finish returns the answer. If a topic is missing, it discards everything that was built, because
// a partial snapshot reports whatever it does not know as absent.
func (b *builder) finish() *Answer {
	if m := b.a.Missing; m != nil {
		*b.a = Answer{Rcode: dns.RcodeServerFailure, Missing: m, Basis: Basis{pinned: -1, topics: m.Topics}}
	}
	return b.a
}

// needService reports whether the snapshot holds the state of a service. If it returns false, the
// service either does not exist or is missing. Services that are known not to exist need no
// subscription, which matters for the names that search domains produce.
func (b *builder) needService(ns, svc string) bool {
	t := catalog.ServiceTopic(ns, svc)
	// The common case needs no entry in Basis.topics, because the caller adds one to
	// Basis.services.
	if b.basis == &b.a.Basis && b.root.Knows(t) || b.knows(t) {
		return true
	}
	names := catalog.NamesTopic(b.dc)
	switch {
	case !isLabel(ns) || !isLabel(svc):
	case b.filtered(): // the snapshot may hide the namespace or the name
		b.miss(Missing{Topics: []catalog.Topic{t}, Guessed: true})
	case !b.hasNamespace(ns):
	case !b.knows(names):
		b.miss(Missing{Topics: []catalog.Topic{t}, Guessed: true, Index: []catalog.Topic{names}})
	case b.snap.Named(ns, svc):
		b.miss(Missing{Topics: []catalog.Topic{t}})
	default:
		b.depend(func(s *catalog.Snapshot) bool { return !s.Named(ns, svc) })
	}
	return false
}

// filtered reports whether the snapshot may hide namespaces and aliases. If it does not, filtered
// records that the answer depends on that.
func (b *builder) filtered() bool {
	if b.root.Filtered() {
		return true
	}
	b.depend(func(s *catalog.Snapshot) bool { return !s.Filtered() })
	return false
}

// mayBeHidden reports whether a name for which no service was found could still exist, as an alias
// or a namespace that the catalog's user may not read. Replicas are never filtered.
func (b *builder) mayBeHidden(p dnsname.Name) bool {
	possible := p.Alias != "" && !strings.ContainsAny(p.Alias, "?+:=") || p.Single && isLabel(p.Svc) && !b.hasNamespace(p.Svc)
	return possible && b.dc == "" && b.filtered()
}

// isLabel reports whether s, which is in lower case, can name a namespace, a service or a node.
func isLabel(s string) bool {
	return s != "" && len(s) <= registry.MaxLabel && s[0] != '-' &&
		s[len(s)-1] != '-' && !strings.ContainsAny(s, "?_+:=.")
}

// offering returns the services from which to answer a question about a port kind in the whole
// zone, and reports whether any service has that kind. On a partial snapshot, it needs only as many
// services as it takes to fill an answer.
func (b *builder) offering(kind catalog.PortKind) (services []*catalog.ServiceView, exists bool) {
	if !b.need(catalog.NamesTopic(b.dc)) || !slices.Contains(b.snap.PortKinds(), kind) {
		return nil, false
	}
	if b.q.Type != dns.TypePTR {
		return nil, true
	}
	var missing []catalog.Topic
	expected := 0 // records; an unknown service counts as one
	for _, s := range namesOffering(b.snap, kind) {
		if expected >= b.z.cfg.MaxSRV {
			break
		}
		if t := catalog.ServiceTopic(s.NS, s.Name); !b.knows(t) {
			missing, expected = append(missing, t), expected+1
		} else if v := b.lookupService(s.NS, s.Name); v != nil {
			services, expected = append(services, v), expected+countServing(v, kind)
		}
	}
	if len(missing) > 0 {
		b.miss(Missing{Topics: missing})
	}
	return services, true
}

// namesOffering returns the sorted names of the services that have a port of the given kind.
func namesOffering(snap *catalog.Snapshot, kind catalog.PortKind) (names []catalog.ServiceName) {
	for s := range snap.Names("") {
		if slices.Contains(s.PortKinds, kind) {
			names = append(names, catalog.ServiceName{NS: s.NS, Name: s.Name})
		}
	}
	return names
}

// countServing returns the number of serving instances that have a port of the given kind.
func countServing(v *catalog.ServiceView, kind catalog.PortKind) (n int) {
	for _, i := range v.Instances {
		if i.Serving && hasPort(i, func(e *registry.Endpoint) bool {
			return e.Name == kind.Name && e.Protocol() == kind.Proto
		}) {
			n++
		}
	}
	return n
}
