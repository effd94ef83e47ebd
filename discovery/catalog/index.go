package catalog

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry"
)

// At returns the instances with an endpoint at the address, serving or not.
func (s *Snapshot) At(ip netip.Addr) Listeners {
	if s.part != nil && s.hides(AddrTopic("", ip)) {
		return Listeners{}
	}
	l, _ := s.addrs.get(addrKey(ip))
	return l
}

// A PortKind is an endpoint name and protocol, written _http._tcp in DNS.
type PortKind struct{ Name, Proto string }

// PortKinds returns the distinct name and protocol pairs of all named endpoints, sorted.
func (s *Snapshot) PortKinds() []PortKind {
	if s.part != nil {
		return slices.Clone(s.listedNames().kinds)
	}
	var out []PortKind
	for _, key := range s.kinds.sortedKeys() {
		name, proto, _ := strings.Cut(key, "/")
		out = append(out, PortKind{name, proto})
	}
	return out
}

// Offering iterates over the services that have an endpoint of kind k, in an unspecified but
// deterministic order.
func (s *Snapshot) Offering(k PortKind) iter.Seq[*ServiceView] {
	return func(yield func(*ServiceView) bool) {
		if s.part != nil {
			for v := range s.views() {
				if k.Name != "" && slices.ContainsFunc(v.Instances, func(i *InstanceView) bool { return i.hasPortKind(k) }) && !yield(v) {
					return
				}
			}
			return
		}
		services, _ := s.kinds.get(k.key())
		for key := range services.all() {
			if v, ok := s.services.get(key); ok && !yield(v) {
				return
			}
		}
	}
}

func (k PortKind) key() string { return k.Name + "/" + k.Proto }

func addrKey(ip netip.Addr) string {
	if ip = ip.Unmap(); ip.Is4() {
		b := ip.As4()
		return string(b[:])
	}
	b := ip.As16()
	return string(b[:])
}

// index updates the indexes for one instance or worker. old is nil for a new one, and now is nil
// for a removed one. v is the service after the change.
func (b *builder) index(v *ServiceView, old, now *InstanceView) {
	b.indexNode(old, now)
	if old != nil && old.Instance.Worker {
		old = nil
	}
	if now != nil && now.Instance.Worker {
		now = nil
	}
	if sameListener(old, now) {
		return
	}
	if old != nil {
		for _, key := range addrKeys(&old.Instance) {
			b.removeAt(&b.snap.addrs, key, old.Instance.Ref())
		}
	}
	if now != nil {
		for _, key := range addrKeys(&now.Instance) {
			b.addAt(&b.snap.addrs, key, now.Instance.Ref())
		}
	}
	if old != nil {
		b.indexPortKinds(v, now, old)
	}
	if now != nil {
		b.indexPortKinds(v, now, now)
	}
}

// sameListener reports whether two views of an instance, which may be nil, leave the result of
// Snapshot.At the same.
func sameListener(a, b *InstanceView) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Instance.Node == b.Instance.Node &&
		slices.EqualFunc(a.Instance.Endpoints, b.Instance.Endpoints, func(x, y registry.Endpoint) bool {
			return x.Addr == y.Addr && x.Name == y.Name && x.Proto == y.Proto
		})
}

// addrKeys returns the index keys of the instance's distinct IP addresses.
func addrKeys(i *registry.Instance) []string {
	keys := make([]string, 0, 2)
	for k := range i.Endpoints {
		if ip, ok := i.Endpoints[k].IP(); ok {
			if key := addrKey(ip); !slices.Contains(keys, key) {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

func compareRefs(a, b registry.Ref) int {
	if c := strings.Compare(a.NS, b.NS); c != 0 {
		return c
	}
	if c := strings.Compare(a.Svc, b.Svc); c != 0 {
		return c
	}
	return strings.Compare(a.ID, b.ID)
}

// addAt adds ref to an index of addresses. key is a result of addrKey.
func (b *builder) addAt(index *trie[Listeners], key string, ref registry.Ref) {
	l, _ := index.get(key)
	index.set(b.e, key, l.with(ref))
}

func (b *builder) removeAt(index *trie[Listeners], key string, ref registry.Ref) {
	l, _ := index.get(key)
	if l = l.without(ref); len(l.runs) == 0 {
		index.remove(b.e, key)
	} else {
		index.set(b.e, key, l)
	}
}

// indexPortKinds updates the port kind index for the service v after one of its instances has
// changed. It updates the entry for each port kind of the parameter "subject", which is either the
// old or the new view of that instance. The parameter "now" is the new view, or nil if the instance
// was removed.
//
// A port kind needs no update if another instance of the service also has it. Searching for such an
// instance is cheap, because the first one usually matches.
func (b *builder) indexPortKinds(v *ServiceView, now, subject *InstanceView) {
	for k := range subject.Instance.Endpoints {
		kind := portKind(&subject.Instance.Endpoints[k])
		if kind.Name == "" || slices.ContainsFunc(v.Instances, func(i *InstanceView) bool { return i != now && i.hasPortKind(kind) }) {
			continue
		}
		services, _ := b.snap.kinds.get(kind.key())
		if now != nil && now.hasPortKind(kind) {
			services.set(b.e, v.NS+"/"+v.Name, struct{}{})
		} else {
			services.remove(b.e, v.NS+"/"+v.Name)
		}
		if services.n == 0 {
			b.snap.kinds.remove(b.e, kind.key())
		} else {
			b.snap.kinds.set(b.e, kind.key(), services)
		}
	}
}

func portKind(e *registry.Endpoint) PortKind {
	return PortKind{e.Name, cmp.Or(e.Proto, registry.DefaultProto)}
}

func (v *InstanceView) hasPortKind(kind PortKind) bool {
	for k := range v.Instance.Endpoints {
		if portKind(&v.Instance.Endpoints[k]) == kind {
			return true
		}
	}
	return false
}
