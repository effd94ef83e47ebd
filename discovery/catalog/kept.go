package catalog

import (
	"slices"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
	"github.com/musterhq/muster/sdk"
)

// Kept returns the records of a service's kept instances, which must not be modified. It exists for
// Muster's own use. Other programs should call [Snapshot.Lookup].
func (s *Snapshot) Kept(n ServiceName) []*kept.Record {
	if s.kept.n == 0 {
		return nil
	}
	records, _ := s.kept.get(n.String())
	return records
}

// keptServices returns the services that have kept instances.
func (s *Snapshot) keptServices() (names []ServiceName) {
	for _, records := range s.kept.all() {
		names = append(names, ServiceName{records[0].Instance.NS, records[0].Instance.Svc})
	}
	return names
}

// putKept stores the record of a kept instance, or removes it if r is nil.
func (b *builder) putKept(ref registry.Ref, r *kept.Record, rev int64) {
	n := ServiceName{ref.NS, ref.Svc}
	records := slices.Clone(b.snap.Kept(n))
	records = slices.DeleteFunc(records, func(old *kept.Record) bool { return old.Instance.ID == ref.ID })
	if r != nil {
		records = append(records, r)
	}

	if b.snap.Kept(n) != nil {
		addCount(b.e, &b.snap.namespaces, n.NS, -1)
	}
	if len(records) > 0 {
		addCount(b.e, &b.snap.namespaces, n.NS, 1)
		b.snap.kept.set(b.e, n.String(), records)
	} else {
		b.snap.kept.remove(b.e, n.String())
	}
	b.finishService(b.service(ref.NS, ref.Svc), rev)
}

func (m *mirror) applyKept(b *builder, ref registry.Ref, ev sdk.Event) {
	b.snap.undecodable.remove(b.e, ev.KV.Key)
	if ev.Type == sdk.Delete {
		b.putKept(ref, nil, ev.KV.ModRevision)
		return
	}

	r, err := kept.Decode(ref, ev.KV.Value)
	if err != nil {
		m.decodeError(ev.KV.Key, err)
	}
	b.putKept(ref, r, ev.KV.ModRevision)
}

// viewOfKept returns a kept instance as a suspect without traffic.
func viewOfKept(r *kept.Record) *InstanceView {
	v := &InstanceView{Instance: r.Instance, Health: r.Health, Lease: r.Lease, Rev: r.Rev, Suspect: true}
	v.Status, v.contact.kept, v.contact.displaced = registry.StatusSuspect, true, r.Displaced
	if len(r.Replacements) > 0 {
		v.contact.replaced = r
	}
	if r.Weight != 0 {
		v.Override = &registry.Override{Weight: r.Weight}
	}
	return v
}

// matches applies the filter, and excludes the kept instances that have left the lookup.
func (c *selection) matches(i *InstanceView) bool { return c.match(i) && !c.hasLeft(i) }

// hasLeft reports whether others have replaced a kept instance in this lookup. It tries the filter
// on variants of i, so that the present health of the replacements plays no part.
func (c *selection) hasLeft(i *InstanceView) bool {
	if !i.contact.displaced && i.contact.replaced == nil {
		return false
	}
	matchesAs := func(in *registry.Instance) bool {
		variant := *i
		variant.Instance = *in
		return c.match(&variant)
	}
	if matchesAs(kept.Bare(i.Instance)) {
		return i.contact.displaced
	}
	return i.contact.replaced != nil && slices.ContainsFunc(i.contact.replaced.Replacements,
		func(r kept.Replacement) bool { return matchesAs(r.InPlaceOf(i.Instance)) })
}
