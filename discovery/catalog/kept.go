package catalog

import (
	"slices"

	"github.com/musterhq/muster/discovery"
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
func (b *builder) putKept(ref discovery.Ref, r *kept.Record, rev int64) {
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

func (m *mirror) applyKept(b *builder, ref discovery.Ref, ev sdk.Event) {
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
	v.Status, v.contact.kept, v.contact.displaced = discovery.StatusSuspect, true, r.Displaced
	if r.Weight != 0 {
		v.Override = &discovery.Override{Weight: r.Weight}
	}
	return v
}

// matches applies the filter. A displaced instance matches only if it is selected by its tags or zone.
func (c *selection) matches(i *InstanceView) bool {
	if !i.contact.displaced {
		return c.match(i)
	}
	bare := *i
	bare.Instance = *kept.Bare(i.Instance)
	return c.match(i) && !c.match(&bare)
}
