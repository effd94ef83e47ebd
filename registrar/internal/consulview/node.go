package consulview

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/registry/consulnode"
)

// host returns the host with the given node name, if its address is known and the caller may see
// it.
func (v View) host(name string) (catalog.Host, bool) {
	if v.Snapshot == nil || v.Redacted {
		return catalog.Host{}, false
	}
	return v.Snapshot.Host(name)
}

// nodeOf returns the node of an instance. The node has the address fallback unless its own address
// is known.
func (v View) nodeOf(in *registry.Instance, fallback string, given consuldef.Service) Node {
	name, address := in.Node, fallback
	h, known := v.host(name)
	if name == "" {
		name = "ip-" + strings.NewReplacer(".", "-", ":", "-").Replace(cmp.Or(fallback, "unknown"))
	} else if known {
		address = h.Addr
	}
	meta := map[string]string{"region": in.Locality.Region, "zone": in.Locality.Zone, "host": in.Locality.Host}
	if given.Locality != (consuldef.Locality{}) || consulnode.IsExternal(in) { // not the node's metadata
		meta["region"], meta["zone"] = "", ""
	}
	maps.DeleteFunc(meta, func(_, value string) bool { return value == "" })
	maps.Copy(meta, in.Locality.Labels)
	details := consulnode.Details(h)
	maps.Copy(meta, oneLineMap(details.Meta, oneLine))
	n := Node{
		ID: NodeID(name), Node: cmp.Or(oneLine(details.Name), name), Address: address, Datacenter: v.DC, Meta: meta, CreateIndex: 1, ModifyIndex: 1,
		TaggedAddresses: map[string]string{"lan": address, "wan": cmp.Or(in.TaggedAddrs["wan"], address)},
	}
	if details.External {
		n.ID, n.TaggedAddresses = oneLine(details.ID), oneLineMap(details.Tagged, oneLine)
		n.Address, n.Locality = cmp.Or(oneLine(details.Addr), address), localityOf(details.Locality)
	}
	return n
}

// nodeCheck returns the check by which Consul reports whether a node's agent is running.
func nodeCheck(node string, lost bool) Check {
	c := Check{
		Node: node, CheckID: "serfHealth", Name: "Serf Health Status", Status: Passing, Output: "Agent alive and reachable",
		ServiceTags: []string{}, Definition: noDefinition, CreateIndex: 1, ModifyIndex: 1,
	}
	if lost {
		c.Status, c.Output = Critical, "Agent not live or unreachable"
	}
	return c
}

// HasInstances reports whether a node has instances, with or without ports.
func HasInstances(s *catalog.Snapshot, node string) bool {
	return len(s.Node(node))+len(s.NodeWorkers(node)) > 0
}

// WithHosts appends an entry without a service for each host that has a known address but no
// instances.
func (v View) WithHosts(entries []Entry) []Entry {
	listed := map[string]bool{}
	for i := range entries {
		listed[entries[i].Node.Node] = true // a name such as ip-10-0-0-7 may be a host's too
	}
	start := len(entries)
	for name, h := range v.Snapshot.Hosts() {
		if !listed[name] && !HasInstances(v.Snapshot, name) {
			entries = append(entries, v.hostEntry(name, h))
		}
	}
	slices.SortFunc(entries[start:], func(a, b Entry) int { return strings.Compare(a.Node.Node, b.Node.Node) })
	return entries
}

func (v View) hostEntry(name string, h catalog.Host) Entry {
	node, details := v.nodeOf(&registry.Instance{Node: name}, h.Addr, consuldef.Service{}), consulnode.Details(h)
	e := Entry{Node: node}
	if !details.External {
		e.Checks = []Check{nodeCheck(node.Node, h.Lost)}
	}
	e.addMissingNodeChecks(details)
	return e
}

// Around returns a part of WithHosts(All(ns)) that includes the entries of the node with the given
// name or ID. A partial snapshot must know the result of [View.NodeTopics].
func (v View) Around(ns, name string) (entries []Entry) {
	if !v.Snapshot.Partial() {
		return v.WithHosts(v.All(ns))
	}
	name = consulnode.Label(name)
	instances := slices.Concat(v.Snapshot.Node(name), v.Snapshot.NodeWorkers(name))
	if h, ok := v.Snapshot.Host(name); ok && len(instances) == 0 {
		return []Entry{v.hostEntry(name, h)}
	}
	slices.SortFunc(instances, func(a, b *catalog.InstanceView) int {
		x, y := &a.Instance, &b.Instance
		return cmp.Or(strings.Compare(x.NS, y.NS), strings.Compare(x.Svc, y.Svc), strings.Compare(x.ID, y.ID))
	})
	for _, i := range instances {
		if ns == "" || i.Instance.NS == ns {
			entries = append(entries, v.Entry(i))
		}
	}
	return entries
}

// NodeName returns the name that entries show for the node with the given or stored name.
func (v View) NodeName(name string) string {
	h, _ := v.host(consulnode.Label(name))
	return cmp.Or(oneLine(consulnode.Details(h).Name), name)
}

// Node returns the node with the given name or ID, and its services in the namespace ns. The node
// is nil if there is no match.
func (v View) Node(ns, name string) (node *Node, services []Service) {
	given := v.NodeName(name)
	for _, e := range v.Around("", name) {
		if strings.EqualFold(e.Node.Node, given) || e.Node.ID == name {
			node = cmp.Or(node, &e.Node)
			if e.Service.ID != "" && cmp.Or(e.Service.Namespace, registry.DefaultNamespace) == ns {
				services = append(services, e.Service)
			}
		}
	}
	return node, services
}

// Nodes lists each node once, sorted by name.
func Nodes(entries []Entry) (nodes []Node) {
	for _, e := range entries {
		nodes = append(nodes, e.Node)
	}
	slices.SortStableFunc(nodes, func(a, b Node) int { return strings.Compare(a.Node, b.Node) })
	return slices.CompactFunc(nodes, func(a, b Node) bool { return a.Node == b.Node })
}

// Readdressed returns the services in whose entries the change ch has altered the address or
// details of the given host. A service may be listed more than once. ch.New must not be partial.
func Readdressed(ch catalog.Change, host catalog.HostName) (services []catalog.ServiceName) {
	if ch.Old == nil {
		return nil
	}
	before, oldErr := ch.Old.In(host.DC)
	after, newErr := ch.New.In(host.DC)
	if oldErr != nil || newErr != nil {
		return nil // the replica was added or removed, so ch.Far lists all of its services
	}
	was, _ := before.Host(host.Node)
	is, _ := after.Host(host.Node)
	for _, i := range slices.Concat(after.Node(host.Node), after.NodeWorkers(host.Node)) {
		if showsMove(i, was, is) {
			services = append(services, catalog.ServiceName{NS: i.Instance.NS, Name: i.Instance.Svc})
		}
	}
	return services
}

// showsMove reports whether the entry of i depends on which of two hosts it has.
func showsMove(i *catalog.InstanceView, was, is catalog.Host) bool {
	own := serviceOf(i).Address
	return cmp.Or(was.Addr, own) != cmp.Or(is.Addr, own) || consulnode.Details(was) != consulnode.Details(is)
}

// AllReaddressed is like [Readdressed] for all hosts in ch, and also works on partial snapshots. It
// returns the services of the local data centre and those of the linked ones.
func AllReaddressed(ch catalog.Change) (local, far []catalog.ServiceName) {
	add := func(dc string, services ...catalog.ServiceName) {
		if dc == "" {
			local = append(local, services...)
		} else {
			far = append(far, services...)
		}
	}
	nodes := map[string]map[string]bool{} // by data centre
	for _, host := range ch.Hosts {
		switch {
		case ch.Old == nil || !ch.New.Partial():
			add(host.DC, Readdressed(ch, host)...)
		case nodes[host.DC] == nil:
			nodes[host.DC] = map[string]bool{host.Node: true}
		default:
			nodes[host.DC][host.Node] = true
		}
	}
	// A partial snapshot can list the instances of a node only if it follows that node.
	for dc, changed := range nodes {
		before, oldErr := ch.Old.In(dc)
		after, newErr := ch.New.In(dc)
		if oldErr != nil || newErr != nil {
			continue
		}
		moved := func(i *catalog.InstanceView) bool {
			if !changed[i.Instance.Node] {
				return false
			}
			was, _ := before.Host(i.Instance.Node)
			is, _ := after.Host(i.Instance.Node)
			return was != is && showsMove(i, was, is)
		}
		for s := range after.Services("") {
			if slices.ContainsFunc(s.Instances, moved) || slices.ContainsFunc(s.Workers, moved) {
				add(dc, catalog.ServiceName{NS: s.NS, Name: s.Name})
			}
		}
	}
	return local, far
}
