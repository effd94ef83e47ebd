package template

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// instance is an item of the service function, with consul-template's fields and then Muster's own.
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

	Instance, Version string // Instance is the stored id, which is unique in the cluster
	Ports             map[string]int
}

// summary is an item of the services function.
type summary struct {
	Name string
	Tags []string
}

func instanceOf(v consulview.View, i *catalog.InstanceView) instance {
	e := v.Entry(i)
	n, s := e.Node, e.Service
	out := instance{
		Node: n.Node, NodeID: n.ID, NodeAddress: n.Address, NodeTaggedAddresses: n.TaggedAddresses, NodeMeta: n.Meta, ServiceMeta: s.Meta,
		Address: s.Address, ServiceTaggedAddresses: s.TaggedAddresses, ID: s.ID, Name: s.Service, Tags: append([]string{}, s.Tags...), Checks: e.Checks,
		Status: e.Status(), Port: s.Port, Weights: s.Weights, Instance: i.Instance.ID, Version: i.Instance.Version, Ports: map[string]int{},
	}
	slices.Sort(out.Tags)
	if consulview.Drained(i) {
		out.Status = "maintenance"
	}
	for _, p := range s.Ports {
		out.Ports[p.Name] = p.Port
	}
	return out
}

// query is the argument of a function that reads the registry.
type query struct {
	tag, name, ns string
	statuses      []string
	view          consulview.View
}

var queryForm = regexp.MustCompile(`^(?:([^?@~|]+)\.)?([^.?@~|]*)(?:\?ns=([\w-]+))?(?:@([\w-]+))?(?:\|([a-z, ]+))?$`)

func (p *pass) query(args []string) (q query, err error) {
	text := strings.Join(args, "|")
	m := queryForm.FindStringSubmatch(text)
	if m == nil {
		return q, fmt.Errorf("%q is not of the form [TAG.]NAME[?ns=NAMESPACE][@DC][|STATUS,...]", text)
	}
	q = query{tag: m[1], name: m[2], ns: strings.ToLower(cmp.Or(m[3], discovery.DefaultNamespace))}
	q.statuses = strings.Split(strings.ReplaceAll(cmp.Or(m[5], consulview.Passing), " ", ""), ",")
	for _, s := range q.statuses {
		if _, known := consulview.ParseStatus(s); !known && s != "any" && s != "maintenance" {
			return q, fmt.Errorf("%q is not a status: use any, passing, warning, critical or maintenance", s)
		}
	}
	if q.view, err = consulview.In(p.snap, m[4]); err != nil {
		return q, unknownError(err.Error())
	}
	return q, nil
}

func (q *query) wants(status string) bool {
	return slices.Contains(q.statuses, status) || slices.Contains(q.statuses, "any")
}

func (q *query) tagged(in *discovery.Instance) bool {
	return q.tag == "" || consulview.HasTag(in.Tags, q.tag)
}

func (p *pass) service(args ...string) ([]instance, error) {
	q, err := p.query(args)
	if err != nil || q.name == "" {
		return nil, err
	}
	key := "service " + strings.Join(args, "|")
	if list, ok := p.lists[key]; ok {
		return list, nil
	}
	name, list := consulview.Name(q.ns, q.name), []instance{}
	p.read[name] = true
	for _, i := range consulview.Instances(q.view.Snapshot.Service(name.NS, name.Name)) {
		if item := instanceOf(q.view, i); q.tagged(&i.Instance) && q.wants(item.Status) {
			list = append(list, item)
		}
	}
	slices.SortStableFunc(list, func(a, b instance) int { return cmp.Or(strings.Compare(a.Node, b.Node), strings.Compare(a.ID, b.ID)) })
	return p.retain(key, q, list)
}

// services lists a service whose instances have expired for as long as the service function does.
func (p *pass) services(args ...string) ([]summary, error) {
	q, err := p.query(args)
	if err != nil {
		return nil, err
	}
	p.readAll, q.statuses = true, []string{"any"}
	prefix, lists := fmt.Sprintf("services %q ", args), map[string][]instance{}
	for key := range p.w.memory.Lists {
		if name, ok := strings.CutPrefix(key, prefix); ok {
			lists[name] = nil
		}
	}
	for s := range q.view.Snapshot.Services(q.ns) {
		for _, i := range consulview.Instances(s) {
			lists[s.Name] = append(lists[s.Name], instance{Instance: i.Instance.ID, Name: cmp.Or(i.Instance.OriginalName, s.Name), Tags: i.Instance.Tags})
		}
	}
	union := consulview.Tags{}
	for name, list := range lists {
		q.name = name
		if list, err = p.retain(prefix+name, q, list); err != nil {
			return nil, err
		}
		for _, i := range list {
			union.Add(list[0].Name, i.Tags)
		}
	}
	out := []summary{}
	for _, name := range slices.Sorted(maps.Keys(union)) {
		out = append(out, summary{name, union[name]})
	}
	return out, nil
}

// host is the result of the node function.
type host struct {
	Node     *consulview.Node
	Services []consulview.Service
}

func (p *pass) node(args ...string) (h host, err error) {
	q, err := p.query(args)
	if err != nil {
		return h, err
	}
	p.readAll = true
	if h.Node, h.Services = q.view.Node(q.ns, cmp.Or(q.name, p.w.cfg.Node)); h.Node == nil && q.name == "" {
		h.Node = &consulview.Node{ID: consulview.NodeID(p.w.cfg.Node), Node: p.w.cfg.Node, Datacenter: q.view.DC}
	}
	return h, nil
}

func (p *pass) nodes(args ...string) ([]consulview.Node, error) {
	q, err := p.query(args)
	if err != nil {
		return nil, err
	}
	p.readAll = true
	return consulview.Nodes(q.view.All("")), nil
}

func (p *pass) datacenters() ([]string, error) {
	if p.readAll = true; !p.snap.LinksKnown() {
		return nil, unknownError("the linked data centres have not been read yet")
	}
	return slices.Sorted(slices.Values(consulview.Datacenters(p.snap))), nil
}
