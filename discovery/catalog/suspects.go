package catalog

import (
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// A suspectMark is the state of the key that marks a lease as suspect.
type suspectMark struct {
	suspicion.Mark
	suspect      bool // false if the key does not exist
	created, rev int64
}

func (mark suspectMark) apply(n *InstanceView) {
	n.Suspect, n.contact.suspected, n.contact.early = mark.suspect, mark.created, mark.Early
}

func (m *mirror) applySuspect(lease int64, ev sdk.Event) {
	old, mark := m.suspects[lease], suspectMark{rev: ev.KV.ModRevision}
	if ev.Type != sdk.Delete {
		mark = suspectMark{suspicion.Decode(ev.KV.Value), true, ev.KV.CreateRevision, ev.KV.ModRevision}
		m.suspects[lease] = mark
	} else {
		delete(m.suspects, lease)
	}
	if simbug.On(simbug.SuspectForGood) {
		m.suspects[lease] = suspectMark{suspect: true}
	}
	if m.dc != "" {
		m.markListed(old, suspectMark{rev: mark.rev})
		m.markListed(mark, mark)
	}
	if m.marks == nil {
		m.marks = map[int64]suspectMark{}
	}
	m.marks[lease] = mark
}

// markListed applies a mark to the instances of a replica that are named in another mark, listed. It
// leaves out those that were registered again later, which have a new lease.
func (m *mirror) markListed(listed, mark suspectMark) {
	for _, key := range listed.Instances {
		_, ref, _ := registry.ParseKey(key)
		if v := m.b.snap.Instance(ref.NS, ref.Svc, ref.ID); v != nil && v.contact.registered <= listed.rev {
			m.b.updateInstance(ref, mark.rev, mark.apply)
		}
	}
}

// applyMarks updates each instance whose lease has become suspect or is no longer suspect.
func (m *mirror) applyMarks() {
	if len(m.marks) == 0 {
		return
	}
	// Update an instance even if Suspect is unchanged, so that its revision advances.
	for _, v := range m.leases.find(&m.b.snap, m.marks) {
		mark := m.marks[v.Lease]
		m.b.updateInstance(v.Instance.Ref(), mark.rev, mark.apply)
	}
	m.marks = nil
}
