package catalog

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/protocol/follow"
)

// A ServiceSummary describes a service without its instances.
type ServiceSummary struct {
	NS, Name string
	// HasPolicy, HasInstances and HasWorkers report what the service consists of.
	HasPolicy, HasInstances, HasWorkers bool
	// Tags is the sorted union of the tags of the instances and workers.
	Tags []string
	// Given maps the names under which the instances and workers were registered (see
	// discovery.Instance.GivenName) to their sorted tags. It is empty if the service has only a
	// policy.
	Given map[string][]string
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
		if s.part != nil {
			for _, it := range s.nameItems() {
				if it.summary != nil && (ns == "" || it.NS == ns) && !yield(*it.summary) {
					return
				}
			}
			return
		}
		for v := range s.Services(ns) {
			if !yield(v.Summary()) {
				return
			}
		}
	}
}

// Named reports whether a service exists. A partial snapshot must know [NamesTopic], but need not
// know the service. An empty ns means the default namespace.
func (s *Snapshot) Named(ns, name string) bool {
	if s.Service(ns, name) != nil {
		return true
	}
	if s.part == nil {
		return false
	}
	_, ok := findItem(s.nameItems(), follow.Key{Kind: follow.Name, DC: s.site(), NS: cmp.Or(ns, discovery.DefaultNamespace), Svc: name})
	return ok
}

// Summary returns the service's entry in [Snapshot.Names].
func (s *ServiceView) Summary() ServiceSummary {
	out := ServiceSummary{
		NS: s.NS, Name: s.Name, RetainedSince: s.RetainedSince,
		HasPolicy: s.HasPolicy, HasInstances: len(s.Instances) > 0, HasWorkers: len(s.Workers) > 0,
	}
	var last []string // most instances have the same tags as the one before
	var lastName string
	for _, list := range [][]*InstanceView{s.Instances, s.Workers} {
		for _, i := range list {
			if out.Given == nil {
				out.Given = map[string][]string{}
			}
			name := i.Instance.GivenName()
			if tags, ok := out.Given[name]; !ok || !slices.Equal(i.Instance.Tags, last) || name != lastName {
				out.Given[name] = append(tags, i.Instance.Tags...)
				last, lastName = i.Instance.Tags, name
			}
			for k := range i.Instance.Endpoints {
				kind := portKind(&i.Instance.Endpoints[k])
				if kind.Name != "" && (len(out.PortKinds) == 0 || out.PortKinds[len(out.PortKinds)-1] != kind) {
					out.PortKinds = append(out.PortKinds, kind)
				}
			}
		}
	}
	for name, tags := range out.Given {
		slices.Sort(tags)
		out.Given[name] = slices.Compact(tags)
		out.Tags = append(out.Tags, out.Given[name]...)
	}
	slices.Sort(out.Tags)
	slices.SortFunc(out.PortKinds, comparePortKinds)
	out.Tags, out.PortKinds = slices.Compact(out.Tags), slices.Compact(out.PortKinds)
	return out
}

// comparePortKinds orders port kinds as [Snapshot.PortKinds] does.
func comparePortKinds(a, b PortKind) int { return cmp.Compare(a.key(), b.key()) }
