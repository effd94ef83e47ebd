package consul

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/registrar/internal/consulview"
	"github.com/musterhq/muster/sdk"
)

// narrow filters entries by the query parameters "tag" and "node-meta".
func (s selection) narrow(entries []consulview.Entry) []consulview.Entry {
	return slices.DeleteFunc(entries, func(e consulview.Entry) bool {
		return slices.ContainsFunc(s.request.query["tag"], func(tag string) bool { return !consulview.HasTag(e.Service.Tags, tag) }) ||
			slices.ContainsFunc(s.request.query["node-meta"], func(pair string) bool {
				key, value, _ := strings.Cut(pair, ":")
				got, ok := e.Node.Meta[key]
				return !ok || got != value
			})
	})
}

func (s selection) all() []consulview.Entry { return s.narrow(s.All(s.request.namespace())) }

// allWithHosts is like all, but adds an entry without a service for each host without instances.
func (s selection) allWithHosts() []consulview.Entry {
	return s.narrow(s.WithHosts(s.All(s.request.namespace())))
}

// nodeInPath returns the topics of the node that the request's path names.
func (r *request) nodeInPath(v consulview.View) []catalog.Topic { return v.NodeTopics(r.name) }

// lookupService serves a lookup of the service in the path. kind is oneService or routed.
func (a *API) lookupService(r *request, kind topicKind, build func([]consulview.Entry) (any, error)) error {
	name := consulview.Name(r.namespace(), r.name)
	needs := func(consulview.View) []catalog.Topic {
		return []catalog.Topic{catalog.ServiceTopic(name.NS, name.Name)}
	}
	return a.lookup(r, read{topic{kind, name}, needs, func(s selection) (any, error) {
		entries := s.narrow(s.At(s.reselect()))
		if r.query.Get("near") == "" {
			return build(entries)
		}
		zones := zonesOf(entries) // before build changes the entries
		list, err := build(entries)
		return zonedList{list, zones}, err
	}})
}

// reselect returns the selection's site as it is after the filters that apply to entries. They
// decide whether the site's suspects and standbys are needed.
func (s selection) reselect() catalog.Site {
	site := s.site
	if !s.request.query.Has("node-meta") && !s.request.query.Has("filter") {
		return site
	}
	dependsOnOthers := func(i *catalog.InstanceView) bool {
		return i.Suspect || i.Status == registry.StatusSuspect || i.Serving != i.Status.Serving()
	}
	if site.Service == nil {
		return site
	}
	hasKept := s.Snapshot.Kept(catalog.ServiceName{NS: site.Service.NS, Name: site.Service.Name}) != nil
	if !hasKept && !slices.ContainsFunc(consulview.Instances(site.Service), dependsOnOthers) {
		return site
	}

	// Only Select knows the kept instances and their replacements, so the entries are made on
	// demand.
	passes, err := compileFilter[consulview.Entry](s.request, len(site.Service.Instances))
	if err != nil {
		return site // the expression is invalid, or is for the catalog's form, which has no health
	}
	view, wanted := s.Of(site), map[*catalog.InstanceView]bool{}
	matches := s.filter(catalog.ServiceName{NS: site.Service.NS, Name: site.Service.Name})
	selected := site.Service.Select(func(i *catalog.InstanceView) bool {
		if _, known := wanted[i]; !known && err == nil {
			wanted[i] = false
			if entries := s.narrow([]consulview.Entry{view.Entry(i)}); len(entries) > 0 {
				wanted[i], err = passes(&entries[0])
			}
		}
		return wanted[i] && matches(i)
	})
	if err == nil {
		site.Service = selected
	}
	return site
}

func (a *API) healthOfService(r *request) error {
	passing, err := r.flag("passing")
	if err != nil {
		return err
	}
	failover, err := r.flag("failover")
	if err != nil {
		return err
	}
	r.onlyPassing = passing
	kind := oneService
	if failover && r.query.Get("dc") == "" { // naming a data centre turns failover off, as in DNS
		kind = routed
	}
	return a.lookupService(r, kind, func(entries []consulview.Entry) (any, error) {
		return filtered(r, slices.DeleteFunc(entries, func(e consulview.Entry) bool { return passing && e.Status() != consulview.Passing }))
	})
}

// checksOf returns the checks that match. It lists each node-level check only once.
func checksOf(entries []consulview.Entry, match func(consulview.Check) bool) (out []consulview.Check) {
	nodes := map[string]bool{}
	for _, e := range entries {
		for _, c := range e.Checks {
			if match(c) && (c.ServiceID != "" || !nodes[c.Node]) {
				out = append(out, c)
			}
		}
		nodes[e.Node.Node] = true
	}
	return out
}

// allChecks returns the checks of the entries and of their nodes that are in the given state, which
// may be "any". As in Consul, they are sorted by node and ID.
func (s selection) allChecks(entries []consulview.Entry, state string) []consulview.Check {
	checks := checksOf(s.WithAllNodeChecks(entries), func(c consulview.Check) bool { return state == "any" || c.Status == state })
	slices.SortStableFunc(checks, func(a, b consulview.Check) int {
		if a.Node != b.Node {
			return strings.Compare(strings.ToLower(a.Node), strings.ToLower(b.Node))
		}
		return strings.Compare(strings.ToLower(a.CheckID), strings.ToLower(b.CheckID))
	})
	return checks
}

func (a *API) checksOfService(r *request) error {
	return a.lookupService(r, oneService, func(entries []consulview.Entry) (any, error) {
		return filtered(r, checksOf(entries, func(c consulview.Check) bool { return c.ServiceID != "" }))
	})
}

func (a *API) checksOfNode(r *request) error {
	return a.lookup(r, read{topic{kind: allHealth}, r.nodeInPath, func(s selection) (any, error) {
		entries, name := s.narrow(s.Around(r.namespace(), r.name)), s.NodeName(r.name)
		entries = slices.DeleteFunc(entries, func(e consulview.Entry) bool { return !strings.EqualFold(e.Node.Node, name) })
		return filtered(r, s.allChecks(entries, "any"))
	}})
}

func (a *API) checksInState(r *request) error {
	if _, known := consulview.ParseStatus(r.name); !known && r.name != "any" {
		return badRequest("%q is not a valid check state: use any, passing, warning or critical", r.name)
	}
	return a.lookup(r, read{topic{kind: allHealth}, everything, func(s selection) (any, error) {
		return filtered(r, s.allChecks(s.allWithHosts(), r.name))
	}})
}

// catalogEntry is an instance as /v1/catalog/service shows it.
type catalogEntry struct {
	ID, Node, Address, Datacenter          string
	TaggedAddresses, NodeMeta              map[string]string
	ServiceKind                            string
	ServiceID, ServiceName, ServiceAddress string
	ServiceTags                            []string
	ServiceTaggedAddresses                 map[string]consulview.Address `json:",omitempty"`
	ServiceWeights                         consulview.Weights
	ServiceMeta                            map[string]string
	ServicePort                            int
	ServicePorts                           []consulview.Port `json:",omitempty"`
	ServiceEnableTagOverride               bool
	ServiceProxy, ServiceConnect           struct{}
	ServiceSocketPath                      string              `json:",omitempty"`
	ServiceLocality                        *consuldef.Locality `json:",omitempty"`
	Namespace                              string              `json:",omitempty"`
	CreateIndex, ModifyIndex               int64
}

func flatten(entries []consulview.Entry) (out []catalogEntry) {
	for _, e := range entries {
		n, s := e.Node, e.Service
		out = append(out, catalogEntry{
			ID: n.ID, Node: n.Node, Address: n.Address, Datacenter: n.Datacenter, TaggedAddresses: n.TaggedAddresses, NodeMeta: n.Meta,
			ServiceID: s.ID, ServiceName: s.Service, ServiceAddress: s.Address, ServiceTags: s.Tags, ServiceTaggedAddresses: s.TaggedAddresses,
			ServiceWeights: e.CatalogWeights(), ServiceMeta: s.Meta, ServicePort: s.Port, ServicePorts: s.Ports,
			ServiceEnableTagOverride: s.EnableTagOverride, Namespace: s.Namespace,
			ServiceSocketPath: s.SocketPath, ServiceLocality: s.Locality, CreateIndex: s.CreateIndex, ModifyIndex: s.ModifyIndex,
		})
	}
	return out
}

func (a *API) service(r *request) error {
	return a.lookupService(r, oneService, func(entries []consulview.Entry) (any, error) { return filtered(r, flatten(entries)) })
}

func (a *API) services(r *request) error {
	kind := allRecords
	if r.query.Get("filter") != "" {
		kind = allNodes // the filter may refer to a node's address
	}
	needs := everything
	if r.query.Get("filter") == "" && !r.query.Has("tag") && !r.query.Has("node-meta") {
		needs = func(v consulview.View) []catalog.Topic { return []catalog.Topic{v.NamesTopic()} }
	}
	return a.lookup(r, read{topic{kind: kind}, needs, func(s selection) (any, error) {
		tags := consulview.Tags{}
		if s.Snapshot.Partial() {
			for _, given := range s.Names(r.namespace()) {
				maps.Copy(tags, given)
			}
			return tags, nil
		}
		entries, err := filtered(r, flatten(s.all()))
		for _, e := range entries {
			tags.Add(e.ServiceName, e.ServiceTags)
		}
		return tags, err
	}})
}

func (a *API) nodes(r *request) error {
	return a.lookup(r, read{topic{kind: allNodes}, everything, func(s selection) (any, error) {
		return filtered(r, consulview.Nodes(s.narrow(s.WithHosts(s.All("")))))
	}})
}

func (a *API) node(r *request) error {
	return a.lookup(r, read{topic{kind: allNodes}, r.nodeInPath, func(s selection) (any, error) {
		node, services := s.Node(r.namespace(), r.name)
		services, err := filtered(r, services)
		if node == nil {
			return node, err
		}
		return map[string]any{"Node": node, "Services": byID(services)}, err
	}})
}

// servicesOfNode serves /v1/catalog/node-services. It is like node, but lists the services.
func (a *API) servicesOfNode(r *request) error {
	return a.lookup(r, read{topic{kind: allNodes}, r.nodeInPath, func(s selection) (any, error) {
		node, services := s.Node(r.namespace(), r.name)
		slices.SortFunc(services, func(a, b consulview.Service) int { return strings.Compare(a.ID, b.ID) })
		services, err := filtered(r, services)
		if node == nil {
			services = nil
		}
		return map[string]any{"Node": node, "Services": services}, err
	}})
}

func byID(services []consulview.Service) map[string]consulview.Service {
	out := map[string]consulview.Service{}
	for _, s := range services {
		out[s.ID] = s
	}
	return out
}

func (a *API) datacenters(r *request) error {
	if err := a.ready(r.Context(), false); err != nil {
		return err
	}
	snap := a.cfg.Catalog.Snapshot()
	names := consulview.Datacenters(snap)
	if len(names) > 1 || !snap.LinksKnown() {
		switch err := a.cfg.MayRead(r.Context(), linkstate.Prefix); {
		case errors.Is(err, sdk.ErrPermissionDenied), errors.Is(err, sdk.ErrUnauthenticated):
			names = names[:1]
		case err != nil:
			return err
		case !snap.LinksKnown():
			return noPath(fmt.Errorf("the agent has not loaded the list of linked data centres yet: try again; the agent needs read permission for %s", linkstate.Prefix))
		}
	}
	age := a.cfg.Catalog.Staleness()
	if err := a.checkAge(age); err != nil {
		return err
	}
	r.setAgeHeaders(age)
	return r.reply(names)
}
