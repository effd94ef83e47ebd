package sweep

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

func (s *hostRecords) noteForgotten(n catalog.ServiceName, rev int64) {
	s.forgotten[hostrecord.ServiceName(n.NS, n.Name)] = rev
}

// noteIfHealthy reads a write of an instance, which may be gone before the next round.
func (s *hostRecords) noteIfHealthy(v *machine.View, ref registry.Ref, r mvcc.Record, writeAt writeLookup) {
	if _, ok := s.awaited[hostrecord.ServiceName(ref.NS, ref.Svc)]; ok && wasHealthy(v, ref, r) {
		in, _ := registry.DecodeInstance(ref, r.Value()) // wasHealthy has decoded it
		s.noteHealthy(&in, r.CreateRevision(), writeAt)
	}
}

// noteHealthy notes the start of a healthy instance of an awaited service, and reports whether it is
// the latest. Without a start time, it uses that of the revision that created the instance.
func (s *hostRecords) noteHealthy(in *registry.Instance, created int64, writeAt writeLookup) bool {
	name, start := hostrecord.ServiceName(in.NS, in.Svc), time.UnixMilli(in.StartUnixMS)
	if in.StartUnixMS == 0 {
		write, _ := writeAt(created)
		start = write.Time
	}
	if !start.After(s.awaited[name]) {
		return false
	}
	s.awaited[name] = start
	return true
}

// findReplacements notes the healthy instances of the awaited services, and reports whether one of
// them may replace a host.
func (s *hostRecords) findReplacements(v *machine.View, reg *catalog.Snapshot, writeAt writeLookup) (found bool) {
	for name := range s.awaited {
		svc, ns, _ := strings.Cut(name, ".")
		service := reg.Service(cmp.Or(ns, registry.DefaultNamespace), svc)
		if service == nil {
			continue
		}
		for _, i := range service.WithWorkers() {
			if i.Status != registry.StatusPassing && i.Status != registry.StatusWarning {
				continue
			}
			r, ok := v.KV.Get([]byte(i.Instance.Ref().InstanceKey()))
			if ok && s.noteHealthy(&i.Instance, r.CreateRevision(), writeAt) {
				found = true
			}
		}
	}
	return found
}

// unreplaced returns the records of the lost hosts that still count for a service, sorted by name.
func (s *hostRecords) unreplaced() (lost []*hosts.Entry[hostrecord.Host]) {
	for node, h := range s.records {
		if !h.Lost.IsZero() && len(h.Recovered) < len(h.Services) {
			lost = append(lost, &hosts.Entry[hostrecord.Host]{Name: node, Record: h.Host})
		}
	}
	slices.SortFunc(lost, func(a, b *hosts.Entry[hostrecord.Host]) int { return cmp.Compare(a.Name, b.Name) })
	return lost
}

// planServices updates the services in the records of lost hosts, whose problems would otherwise
// continue or revive the outages. It removes the forgotten ones, and notes those for which the host
// was replaced. An instance that ran beside the host is no replacement.
func (s *hostRecords) planServices(p *plan, v *machine.View) {
	forgotten, awaited := map[string]int64{}, map[string]time.Time{}
	for node, h := range s.records {
		if h.Lost.IsZero() {
			continue
		}
		var services, recovered []string
		for _, name := range h.Services {
			if rev, ok := s.forgotten[name]; ok {
				if then, _ := hostAt(v, node, rev); then.Lost.Equal(h.Lost) { // otherwise this is a later loss
					forgotten[name] = rev
					continue
				}
			}
			services = append(services, name)
			if slices.Contains(h.Recovered, name) {
				recovered = append(recovered, name)
				continue
			}
			awaited[name] = s.awaited[name]
			if hostrecord.Time(awaited[name]).After(cmp.Or(h.LastContact, h.Lost)) {
				recovered = append(recovered, name)
			}
		}
		if len(services) == len(h.Services) && slices.Equal(recovered, h.Recovered) || !p.hasRoom(hostPuts) {
			continue
		}
		r, _ := v.KV.Get([]byte(hostrecord.HostKey(node)))
		if value, err := hostrecord.SetServices(r.Value(), services, recovered); err == nil {
			p.add(hostPuts, keyChange{key: hostrecord.HostKey(node), rev: h.rev, value: value})
		}
	}
	s.forgotten, s.awaited = forgotten, awaited
}
