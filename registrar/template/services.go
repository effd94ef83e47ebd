package template

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// An instance is one element of the list that the template function "service" returns. It has
// consul-template's fields, followed by fields that are specific to Muster.
type instance struct {
	Node, NodeID, NodeAddress                  string
	NodeTaggedAddresses, NodeMeta, ServiceMeta map[string]string
	Address                                    string
	ServiceTaggedAddresses                     map[string]consulview.Address
	ID, Name                                   string
	Tags                                       []string
	Checks                                     []consulview.Check
	Status                                     string
	Port                                       int
	Weights                                    consulview.Weights

	// Instance is the ID under which the instance is stored. It is unique in the cluster.
	Instance, Version string
	Ports             map[string]int
	// Priority is higher for a standby than for its primary.
	Priority int
	// DC is the data centre that the service has failed over to, if any.
	DC string `json:",omitempty" yaml:",omitempty"`
}

// A summary is one element of the list that the template function "services" returns.
type summary struct {
	Name string
	Tags []string
}

func instanceOf(v consulview.View, i *catalog.InstanceView) instance {
	i = consulview.SingleLine(i)
	e := v.Entry(i)
	n, s := e.Node, e.Service
	out := instance{
		Node: n.Node, NodeID: n.ID, NodeAddress: n.Address, NodeTaggedAddresses: n.TaggedAddresses, NodeMeta: n.Meta, ServiceMeta: s.Meta,
		Address: cmp.Or(s.Address, n.Address), ServiceTaggedAddresses: s.TaggedAddresses, ID: s.ID, Name: s.Service, Tags: append([]string{}, s.Tags...), Checks: e.Checks,
		Status: e.Status(), Port: s.Port, Weights: s.Weights, Instance: i.Instance.ID, Version: i.Instance.Version, Ports: map[string]int{},
	}
	out.Priority = int(i.Instance.PriorityOrDefault())
	slices.Sort(out.Tags)
	if consulview.Drained(i) || slices.ContainsFunc(e.Checks, func(c consulview.Check) bool { return c.CheckID == "_node_maintenance" }) {
		out.Status = "maintenance"
	}
	for _, p := range s.Ports {
		out.Ports[p.Name] = p.Port
	}
	return out
}

// serviceKeyPrefix begins the keys under which the state holds the results of the function "service".
const serviceKeyPrefix = "service "

func (p *pass) service(args ...string) ([]instance, error) {
	q, err := p.query(strings.Join(args, "|"))
	if dot := strings.LastIndexByte(q.name, '.'); dot >= 0 {
		q.tag, q.name = q.name[:dot], q.name[dot+1:]
	}
	if err != nil || q.name == "" {
		return []instance{}, err
	}
	key, name := serviceKeyPrefix+strings.Join(args, "|"), consulview.Name(q.ns, q.name)
	p.read[name] = true
	if !p.knows(catalog.ServiceTopic(name.NS, name.Name)) {
		return nil, nil
	}
	if list, ok := p.lists[key]; ok && q.unavailable == nil {
		return list, nil
	}
	list, err := computeOrLast(p, key, q, func() []instance { return p.resolve(key, q, name) })
	if list == nil {
		list = []instance{}
	}
	return list, err
}

// resolve lists the instances that match a query. The query's data centre must be available.
func (p *pass) resolve(key string, q query, name catalog.ServiceName) []instance {
	p.followed = true
	tagged := func(i *catalog.InstanceView) bool { return q.tagged(&i.Instance) }
	if !q.wants(consulview.Warning) {
		tagged = q.view.PassingOnly(name, tagged)
	}
	route := catalog.Route{Whole: catalog.Site{Service: q.view.Snapshot.Lookup(name.NS, name.Name).Select(tagged)}}
	if p.w.followsFailover() && q.failsOver() {
		route = q.view.Route(name, tagged, func(i *catalog.InstanceView) bool { return q.wants(instanceOf(q.view, i).Status) })
	}
	site, view, list := route.Whole, q.view.Of(route.Whole), []instance{}
	p.noteLink(site.DC)
	p.noteRetained(site.Service)
	if !route.UnheardSince.IsZero() {
		p.noteStale("cannot fail over %s: the replica of the other data centre is stale and has no healthy instances; see 'muster ctl dc list'", q.name)
	}
	for _, i := range consulview.Instances(site.Service) {
		if item := instanceOf(view, i); q.tagged(&i.Instance) && q.wants(item.Status) {
			item.DC = site.DC
			list = append(list, item)
		}
		p.demoted = p.demoted || (q.tagged(&i.Instance) && answeredWithFailure(i))
	}
	q.sort(list)
	switch list = p.retain(key, q, list); {
	case route.Err != nil && len(list) == 0:
		p.noteMissing(route.Err, true)
	case route.Err != nil:
		p.noteStale("%s can't fail over: %v", q.name, route.Err)
	}
	return list
}

// noteRetained adds a note to the status if s still has instances from before the cluster was
// restored or replaced. s may be nil.
func (p *pass) noteRetained(s *catalog.ServiceView) {
	if s != nil && !s.RetainedSince.IsZero() {
		p.noteStale("the cluster was restored, bootstrapped again or unreachable, and the instances of %s have not registered again yet", s.Name)
	}
}

// noteRetainedHost is like noteRetained for the address of a host.
func (p *pass) noteRetainedHost(h catalog.Host) {
	const note = "the cluster was restored or bootstrapped again, and some hosts have not recorded their addresses again yet"
	if !h.RetainedSince.IsZero() && !slices.Contains(p.stale, note) {
		p.noteStale(note)
	}
}

// services implements the template function "services". If all instances of a service expire, the
// service stays listed for as long as the template function "service" would keep listing those
// instances.
func (p *pass) services(args ...string) ([]summary, error) {
	q, err := p.listQuery(args)
	if err != nil {
		return nil, err
	}
	p.readAll, q.statuses = true, []string{"any"}
	if q.unavailable == nil && !p.knows(q.view.NamesTopic()) {
		return nil, nil
	}
	prefix := fmt.Sprintf("services %q ", args)
	return computeOrLast(p, prefix, q, func() []summary { return p.summarize(prefix, q) })
}

// summarize lists the services of a namespace. It saves each service's instances in the worker's
// state, under a key that starts with prefix.
func (p *pass) summarize(prefix string, q query) []summary {
	p.followed = true
	lists := map[string][]instance{}
	for key := range p.w.state.Lists {
		if name, ok := strings.CutPrefix(key, prefix); ok {
			lists[name] = nil
		}
	}
	if q.view.Snapshot.Partial() {
		p.listSummaries(q, lists)
	} else {
		p.listInstances(q, lists)
	}
	union := consulview.Tags{}
	for name, list := range lists {
		q.name = name
		list = p.retain(prefix+name, q, list)
		for _, i := range list {
			union.Add(list[0].Name, i.Tags)
		}
	}
	out := []summary{}
	for _, name := range slices.Sorted(maps.Keys(union)) {
		out = append(out, summary{name, union[name]})
	}
	return out
}

// listInstances adds the names and tags of the instances of each service to lists.
func (p *pass) listInstances(q query, lists map[string][]instance) {
	for s := range q.view.Snapshot.Services(q.ns) {
		p.noteRetained(s)
		for _, i := range consulview.Instances(s) {
			in := &consulview.SingleLine(i).Instance
			lists[s.Name] = append(lists[s.Name], instance{Instance: in.ID, Name: in.GivenName(), Tags: in.Tags})
		}
	}
}

// listSummaries is like listInstances for a snapshot without the instances. One element without an
// ID stands for all instances that have the same name.
func (p *pass) listSummaries(q query, lists map[string][]instance) {
	for s, given := range q.view.Names(q.ns) {
		p.noteRetained(&catalog.ServiceView{Name: s.Name, RetainedSince: s.RetainedSince})
		for _, name := range slices.Sorted(maps.Keys(given)) {
			lists[s.Name] = append(lists[s.Name], instance{Name: name, Tags: given[name]})
		}
	}
}

// A host is the result of the template function "node".
type host struct {
	Node     *consulview.Node
	Services []consulview.Service
}

// nodeTopics returns the topics of the node that the query names, which by default is own.
func (q *query) nodeTopics(own string) []catalog.Topic {
	if q.name == "" {
		return []catalog.Topic{q.view.NodeTopic(own)}
	}
	return q.view.NodeTopics(q.name)
}

func (p *pass) node(args ...string) (host, error) {
	q, err := p.query(strings.Join(args, ""))
	if err != nil {
		return host{}, err
	}
	p.readAll = true
	if q.unavailable == nil && !p.knows(q.nodeTopics(p.w.cfg.Node)...) {
		return host{}, nil
	}
	own := q.name == "" || !q.remote && consulnode.Label(q.name) == p.w.cfg.Node
	h, err := computeOrLast(p, fmt.Sprintf("node %q", args), q, func() (h host) {
		if h.Node, h.Services = q.view.Node(q.ns, cmp.Or(q.name, p.w.cfg.Node)); h.Node == nil && own {
			h.Node = &consulview.Node{ID: consulview.NodeID(p.w.cfg.Node), Node: p.w.cfg.Node, Datacenter: q.view.DC}
		}
		if h.Node != nil {
			recorded, _ := q.view.Snapshot.Host(registry.Label(h.Node.Node))
			p.noteRetainedHost(recorded)
		}
		for i := range h.Services {
			h.Services[i].Tags = slices.Clone(h.Services[i].Tags)
			slices.Sort(h.Services[i].Tags)
		}
		slices.SortStableFunc(h.Services, func(a, b consulview.Service) int {
			return cmp.Or(strings.Compare(a.Service, b.Service), strings.Compare(a.ID, b.ID))
		})
		return h
	})
	if err == nil && own && !q.remote && p.w.cfg.Registrar != nil {
		err = p.describeOwnNode(h.Node)
	}
	return h, err
}

// describeOwnNode gives n the address and the metadata that this host has now.
func (p *pass) describeOwnNode(n *consulview.Node) error {
	address, err := consulview.OwnAddress(p.ctx, p.w.cfg.Registrar, p.snap)
	if err != nil {
		return unknownError(fmt.Sprintf("this host's address is not known yet: %v", err))
	}
	wan := n.TaggedAddresses["wan"]
	if wan == n.Address {
		wan = address
	}
	l := p.w.cfg.Registrar.Config().Node.Locality
	n.Address, n.TaggedAddresses, n.Meta = address, map[string]string{"lan": address, "wan": wan}, consulnode.Meta(l.Region, l.Zone, l.Labels)
	return nil
}

func (p *pass) nodes(args ...string) ([]consulview.Node, error) {
	q, err := p.listQuery(args)
	if err != nil {
		return nil, err
	}
	p.readAll = true
	if q.unavailable == nil && !p.knows(catalog.AllTopic()) {
		return nil, nil
	}
	return computeOrLast(p, fmt.Sprintf("nodes %q", args), q, func() []consulview.Node {
		for s := range q.view.Snapshot.Services("") {
			p.noteRetained(s)
		}
		for _, h := range q.view.Snapshot.Hosts() {
			p.noteRetainedHost(h)
		}
		nodes := consulview.Nodes(q.view.WithHosts(q.view.All("")))
		slices.SortStableFunc(nodes, func(a, b consulview.Node) int { return q.distance(a.Node) - q.distance(b.Node) })
		return nodes
	})
}

// datacenters lists the data centres. With the argument true, it omits those whose replicas are
// stale or unusable.
func (p *pass) datacenters(onlyReachable ...bool) ([]string, error) {
	if len(onlyReachable) > 1 {
		return nil, errors.New("expected at most one argument")
	}
	q := query{remote: true}
	p.readAll = true
	if !p.snap.LinksKnown() {
		q.unavailable = errors.New("the agent has not loaded the list of linked data centres yet; the agent needs read permission for /muster/far/")
	}
	key, names := "datacenters", slices.Sorted(slices.Values(consulview.Datacenters(p.snap)))
	if slices.Contains(onlyReachable, true) {
		key, names = "datacenters true", slices.DeleteFunc(names, func(dc string) bool {
			link, linked := p.snap.Link(dc)
			_, err := p.snap.In(dc)
			return linked && (link.Stale || err != nil)
		})
	}
	return computeOrLast(p, key, q, func() []string { return names })
}
