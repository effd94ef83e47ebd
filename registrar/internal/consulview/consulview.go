// Package consulview shows the registry in Consul's terms: nodes, services and checks. Consul's
// HTTP API and templates both use it.
//
// Its functions, except OwnAddress, are pure. Results share tags and metadata with the snapshot; do not modify them.
package consulview

import (
	"cmp"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// View is the registry of one data centre.
type View struct {
	Snapshot *catalog.Snapshot
	DC       string
	// Redacted hides the reason why an instance gets no traffic, and the own address of its host. It
	// is set for callers that may not read the whole registry.
	Redacted bool

	remote bool // Snapshot is the replica of another data centre
	// hasDefaultWeights is set in the view of a site that has an instance with showsDefaultWeight.
	hasDefaultWeights bool
}

// Datacenter returns the cluster's name, or Consul's default if it has none. snap may be nil.
func Datacenter(snap *catalog.Snapshot) string {
	if snap == nil || snap.DC() == "" {
		return "dc1"
	}
	return snap.DC()
}

// Datacenters returns the local data centre followed by the linked ones.
func Datacenters(snap *catalog.Snapshot) []string {
	names := []string{Datacenter(snap)}
	for _, l := range snap.Links() {
		names = append(names, l.Name)
	}
	return names
}

// In returns the view of the data centre dc. An empty dc means the local data centre.
func In(snap *catalog.Snapshot, dc string) (v View, err error) {
	v = View{Snapshot: snap, DC: cmp.Or(strings.ToLower(dc), Datacenter(snap))}
	if v.remote = v.DC != Datacenter(snap); v.remote {
		v.Snapshot, err = snap.In(v.DC)
	}
	return v, err
}

// Name converts a Consul service name to the name under which the registry stores the service.
func Name(ns, name string) catalog.ServiceName {
	return catalog.ServiceName{NS: ns, Name: registry.Label(name)}
}

// Instances returns the instances of the service s, or nil if s is nil. As in Consul, the result
// includes workers, which are instances without ports.
func Instances(s *catalog.ServiceView) []*catalog.InstanceView {
	if s == nil {
		return nil
	}
	return s.WithWorkers()
}

func (v View) append(entries []Entry, s *catalog.ServiceView) []Entry {
	for _, i := range Instances(s) {
		entries = append(entries, v.Entry(i))
	}
	return entries
}

// Route selects a site by applying a service's failover policy. v must be the view of the local
// data centre.
//
// The two functions are the caller's filters: the caller lists only the instances that pass both.
// Route first applies the policy with the "match" filter alone, which selects the same site as DNS
// does. If no instance at that site passes both filters, Route applies the policy again with both.
func (v View) Route(n catalog.ServiceName, match, accept func(*catalog.InstanceView) bool) catalog.Route {
	listed := func(i *catalog.InstanceView) bool { return match(i) && accept(i) }
	route := v.Snapshot.Route(n.NS, n.Name, match)
	if slices.ContainsFunc(Instances(route.Whole.Service), listed) {
		return route
	}
	return v.Snapshot.Route(n.NS, n.Name, listed)
}

// Of returns the view of the data centre that a site is in. Two data centres may have hosts with
// the same name, so a site's instances must be translated in that view.
func (v View) Of(site catalog.Site) View {
	v.hasDefaultWeights = slices.ContainsFunc(Instances(site.Service), showsDefaultWeight)
	if site.DC != "" {
		v.DC, v.remote = site.DC, true
		v.Snapshot, _ = v.Snapshot.In(site.DC) // cannot fail: Route returns only usable data centres
	}
	return v
}

// At lists the instances of a site.
func (v View) At(site catalog.Site) []Entry { return v.Of(site).append(nil, site.Service) }

// All lists the instances of a namespace, or of all namespaces if ns is empty.
func (v View) All(ns string) (entries []Entry) {
	for s := range v.Snapshot.Services(ns) {
		entries = v.append(entries, s)
	}
	return entries
}

// HasTag reports whether tags contains tag. It ignores case, as Consul does.
func HasTag(tags []string, tag string) bool {
	return slices.ContainsFunc(tags, func(t string) bool { return strings.EqualFold(t, tag) })
}

// HasTags reports whether tags contains all of wanted.
func HasTags(tags, wanted []string) bool {
	return !slices.ContainsFunc(wanted, func(tag string) bool { return !HasTag(tags, tag) })
}

// Tags maps each service name to the sorted union of its instances' tags.
type Tags map[string][]string

// Add adds an instance's tags.
func (t Tags) Add(service string, tags []string) {
	if t[service] == nil {
		t[service] = []string{}
	}
	for _, tag := range tags {
		if i, found := slices.BinarySearch(t[service], tag); !found && tag != "" {
			t[service] = slices.Insert(t[service], i, tag)
		}
	}
}
