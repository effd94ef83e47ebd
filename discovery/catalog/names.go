package catalog

import (
	"cmp"
	"iter"
	"slices"
	"time"
)

// A ServiceSummary describes a service without its instances.
type ServiceSummary struct {
	NS, Name string
	// HasPolicy, HasInstances and HasWorkers report what the service consists of.
	HasPolicy, HasInstances, HasWorkers bool
	// Tags is the sorted union of the tags of the instances and workers.
	Tags []string
	// PortKinds lists the distinct kinds of the named endpoints, sorted.
	PortKinds []PortKind
	// RetainedSince is as in [ServiceView].
	RetainedSince time.Time
}

// Names iterates over summaries of the services of a namespace, or of all namespaces if ns is empty,
// sorted by namespace and name. A partial snapshot must know [NamesTopic]. The caller must not
// change the slices in a summary.
func (s *Snapshot) Names(ns string) iter.Seq[ServiceSummary] {
	return func(yield func(ServiceSummary) bool) {
		for v := range s.Services(ns) {
			if !yield(v.Summary()) {
				return
			}
		}
	}
}

// Summary returns the service's entry in [Snapshot.Names].
func (s *ServiceView) Summary() ServiceSummary {
	out := ServiceSummary{
		NS: s.NS, Name: s.Name, RetainedSince: s.RetainedSince,
		HasPolicy: s.HasPolicy, HasInstances: len(s.Instances) > 0, HasWorkers: len(s.Workers) > 0,
	}
	var last []string
	for _, list := range [][]*InstanceView{s.Instances, s.Workers} {
		for _, i := range list {
			if !slices.Equal(i.Instance.Tags, last) {
				last = i.Instance.Tags
				out.Tags = append(out.Tags, last...)
			}
			for k := range i.Instance.Endpoints {
				kind := portKind(&i.Instance.Endpoints[k])
				if kind.Name != "" && (len(out.PortKinds) == 0 || out.PortKinds[len(out.PortKinds)-1] != kind) {
					out.PortKinds = append(out.PortKinds, kind)
				}
			}
		}
	}
	slices.Sort(out.Tags)
	slices.SortFunc(out.PortKinds, comparePortKinds)
	out.Tags, out.PortKinds = slices.Compact(out.Tags), slices.Compact(out.PortKinds)
	return out
}

// comparePortKinds orders port kinds as [Snapshot.PortKinds] does.
func comparePortKinds(a, b PortKind) int { return cmp.Compare(a.key(), b.key()) }
