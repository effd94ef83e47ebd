package catalog

import (
	"cmp"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

// A ServiceSummary describes a service without its instances.
type ServiceSummary struct {
	NS, Name string
	// HasPolicy, HasInstances and HasWorkers report what the service consists of. None is set if
	// it has only expired instances that [Snapshot.Lookup] may still return.
	HasPolicy, HasInstances, HasWorkers bool
	// Tags is the sorted union of the tags of the instances and workers.
	Tags []string
	// Given maps the names under which the instances and workers were registered (see
	// registry.Instance.GivenName) to their sorted tags. It is empty if the service has only a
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
			for _, n := range s.listedNames().all {
				if (ns == "" || n.NS == ns) && !yield(*n) {
					return
				}
			}
			return
		}
		views := slices.Collect(s.Services(ns))
		for _, n := range s.keptServices() {
			if (ns == "" || n.NS == ns) && s.Service(n.NS, n.Name) == nil {
				views = append(views, &ServiceView{NS: n.NS, Name: n.Name})
			}
		}
		slices.SortFunc(views, func(a, b *ServiceView) int { return compareNames(a.name(), b.name()) })
		for _, v := range views {
			if !yield(v.Summary()) {
				return
			}
		}
	}
}

// Named reports whether a service exists. A partial snapshot must know [NamesTopic], but need not
// know the service. An empty ns means the default namespace.
func (s *Snapshot) Named(ns, name string) bool {
	n := ServiceName{cmp.Or(ns, registry.DefaultNamespace), name}
	if s.Service(ns, name) != nil || s.Kept(n) != nil {
		return true
	}
	_, ok := s.listedNames().find(n)
	return ok
}

// A nameList holds the answers that a partial snapshot gives for NamesTopic.
type nameList struct {
	all   []*ServiceSummary // sorted by namespace and name
	kinds []PortKind
}

func (l nameList) find(name ServiceName) (int, bool) {
	return slices.BinarySearchFunc(l.all, name, func(n *ServiceSummary, name ServiceName) int {
		return compareNames(ServiceName{n.NS, n.Name}, name)
	})
}

func (l *nameList) put(n *ServiceSummary) {
	if i, found := l.find(ServiceName{n.NS, n.Name}); found {
		l.all[i] = n
	} else {
		l.all = slices.Insert(l.all, i, n)
	}
}

func compareNames(a, b ServiceName) int {
	return cmp.Or(strings.Compare(a.NS, b.NS), strings.Compare(a.Name, b.Name))
}

func (s *Snapshot) listedNames() nameList {
	if s.names == nil {
		return nameList{}
	}
	return *s.names
}

// listNames computes the field names of a partial snapshot.
func (s *Snapshot) listNames() *nameList {
	st := s.part.topic(NamesTopic(s.site()))
	if st == nil {
		return nil
	}
	l := &nameList{all: make([]*ServiceSummary, 0, len(st.items))}
	for _, it := range st.items {
		if it.summary != nil {
			l.all = append(l.all, it.summary)
		}
	}
	for _, n := range s.retainedNames.all() {
		l.put(n)
	}
	for _, v := range s.retainedServices() {
		// A hidden service may lack some of its instances.
		if _, listed := s.retainedNames.get(v.name().String()); !listed || s.shows(v) {
			l.put(new(v.Summary()))
		}
	}
	for _, n := range l.all {
		l.kinds = append(l.kinds, n.PortKinds...)
	}
	slices.SortFunc(l.kinds, comparePortKinds)
	l.kinds = slices.Clone(slices.Compact(l.kinds))
	return l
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
