package catalog

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// The names and addresses that the model uses. Each list is sorted.
var (
	modelServices = []ServiceName{{"n1", "b"}, {"n1", "c"}, {"n2", "b"}}
	modelIDs      = []string{"x", "y", "z"}
	modelNodes    = []string{"", "h1", "h2"}
	modelAliases  = []string{"p.q.r", "q.r", "r", "s.r"}
	modelAddrs    = []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("2001:db8::2")}
)

// facts holds the results of all snapshot queries, keyed by topic.
type facts map[string]string

func (f facts) equal(want facts) error {
	for _, side := range []facts{f, want} {
		for topic := range side {
			if f[topic] != want[topic] {
				return fmt.Errorf("%s:\n%s\nwant\n%s", topic, f[topic], want[topic])
			}
		}
	}
	return nil
}

func (f facts) service(v *ServiceView) {
	topic := v.NS + "/" + v.Name
	f["services"] += topic + " "
	f[topic] = fmt.Sprintf("policy %t %s, protected %t, serving %d\n", v.HasPolicy, v.Policy.Encode(), v.Protected, v.Serving)
	f.list(topic, v.Instances...)
	f[topic] += "workers\n"
	f.list(topic, v.Workers...)
}

func (f facts) list(topic string, views ...*InstanceView) {
	for _, i := range views {
		f[topic] += fmt.Sprintln(string(i.Instance.Encode()), i.Health, i.Override, i.Lease, i.Suspect, i.Status, i.Serving)
	}
}

// factsOf runs all queries on a snapshot.
func factsOf(s *Snapshot) facts {
	f := facts{"dc": s.DC(), "len": fmt.Sprint(s.Len())}
	for v := range s.Services("") {
		f.service(v)
		for _, i := range v.WithWorkers() {
			f["all"] += v.Instance(i.Instance.ID).Instance.ID
		}
	}
	for _, ns := range s.Namespaces() {
		f["has "+ns] = fmt.Sprint(s.HasNamespace(ns))
		for v := range s.Services(ns) {
			f["in "+ns] += v.Name
		}
	}
	for _, node := range s.Nodes() {
		f["node "+node] = "listed"
		f.list("on "+node, s.Node(node)...)
	}
	for _, node := range modelNodes {
		f.list("workers on "+node, s.NodeWorkers(node)...)
	}
	for _, alias := range modelAliases {
		if v := s.Alias(alias); v != nil {
			f["alias "+alias] = v.NS + "/" + v.Name
		}
		if s.HasAliasBelow(alias) {
			f["below "+alias] = "an alias"
		}
	}
	for _, ip := range modelAddrs {
		for ref := range s.At(ip).All() {
			f["at "+ip.String()] += ref.String()
			if s.Instance(ref.NS, ref.Svc, ref.ID) != nil {
				f["at "+ip.String()] += " on " + s.Instance(ref.NS, ref.Svc, ref.ID).Instance.Node + "\n"
			}
		}
	}
	for _, k := range s.PortKinds() {
		f["port "+k.key()] = "listed"
		for v := range s.Offering(k) {
			f["port "+k.key()+" of "+v.NS+v.Name] = "offered"
		}
	}
	return f
}

// factsOfKeys computes the expected facts directly from the keys.
func factsOfKeys(keys map[string]sdk.KV) facts {
	f, services, instances := facts{"dc": string(keys[linkstate.NameKey].Value)}, 0, 0
	for _, n := range modelServices {
		v, all := serviceOfKeys(keys, n)
		if !v.HasPolicy && len(all) == 0 {
			continue
		}
		services, instances = services+1, instances+len(v.Instances)
		f.service(v)
		f["has "+n.NS] = "true"
		f["in "+n.NS] += n.Name
		for _, alias := range modelAliases {
			if slices.Contains(v.Policy.Aliases, alias) {
				f["alias "+alias] = cmp.Or(f["alias "+alias], n.String())
			}
			if slices.ContainsFunc(v.Policy.Aliases, func(a string) bool { return strings.HasSuffix(a, "."+alias) }) {
				f["below "+alias] = "an alias"
			}
		}
		for _, i := range all {
			f.index(i)
		}
	}
	f["len"] = fmt.Sprint(services, instances)
	return f
}

func (f facts) index(i *InstanceView) {
	in := &i.Instance
	f["all"] += in.ID
	if in.Worker {
		if slices.Contains(modelNodes[1:], in.Node) {
			f.list("workers on "+in.Node, i)
		}
		return
	}
	if in.Node != "" {
		f["node "+in.Node] = "listed"
		f.list("on "+in.Node, i)
	}
	for _, ip := range modelAddrs {
		if slices.ContainsFunc(in.Endpoints, func(e registry.Endpoint) bool {
			at, _ := e.IP()
			return at.WithZone("") == ip
		}) {
			f["at "+ip.String()] += in.Ref().String() + " on " + in.Node + "\n"
		}
	}
	for _, e := range in.Endpoints {
		port := "port " + e.Name + "/" + cmp.Or(e.Proto, "tcp")
		if e.Name != "" {
			f[port], f[port+" of "+in.NS+in.Svc] = "listed", "offered"
		}
	}
}

func serviceOfKeys(keys map[string]sdk.KV, n ServiceName) (v *ServiceView, all []*InstanceView) {
	v = &ServiceView{NS: n.NS, Name: n.Name, Policy: registry.Service{NS: n.NS, Name: n.Name}}
	if p, err := registry.DecodeService(n.NS, n.Name, keys[registry.ServiceKey(n.NS, n.Name)].Value); err == nil {
		v.Policy, v.HasPolicy = p, true
	}
	var ill []*InstanceView
	for _, id := range modelIDs {
		i := instanceOfKeys(keys, registry.Ref{NS: n.NS, Svc: n.Name, ID: id})
		if i == nil {
			continue
		}
		all = append(all, i)
		if i.Instance.Worker {
			v.Workers = append(v.Workers, i)
			continue
		}
		v.Instances = append(v.Instances, i)
	}
	// The model's instances have one priority, and nothing probes them.
	mostlySilent := func(list []*InstanceView, alsoIll bool) bool {
		count, weight := map[bool]float64{}, map[bool]uint32{} // by whether the instances are silent
		for _, i := range list {
			if i.Status.Serving() || (i.Status == registry.StatusCritical && alsoIll) {
				count[i.Suspect]++
				weight[i.Suspect] += i.Weight(nil)
			}
		}
		most := count[true] > count[false] || weight[true] > weight[false]
		return most && count[false] <= v.Policy.ProtectThreshold*(count[false]+count[true])
	}
	for _, i := range v.Workers {
		i.Serving = i.Serving && (i.Status != registry.StatusSuspect || mostlySilent(v.Workers, false))
	}
	for _, i := range v.Instances {
		if i.Serving = i.Serving && (i.Status != registry.StatusSuspect ||
			mostlySilent(v.Instances, false)); i.Serving {
			v.Serving++
		} else if i.Status == registry.StatusCritical {
			ill = append(ill, i)
		}
	}
	if t := v.Policy.ProtectThreshold; t > 0 && float64(v.Serving) <= t*float64(v.Serving+len(ill)) {
		for _, i := range ill {
			v.Protected = true
			if !i.Suspect || mostlySilent(v.Instances, true) {
				i.Serving, v.Serving = true, v.Serving+1
			}
		}
	}
	return v, all
}

func instanceOfKeys(keys map[string]sdk.KV, ref registry.Ref) *InstanceView {
	record := keys[ref.InstanceKey()]
	in, err := registry.DecodeInstance(ref, record.Value)
	if err != nil {
		return nil
	}
	decided := func(key string) *registry.Override {
		if kv, ok := keys[key]; ok {
			o, _ := registry.DecodeOverride(ref, kv.Value)
			return &o
		}
		return nil
	}
	i := &InstanceView{
		Instance: in, Lease: record.Lease,
		Override: decided(ref.OverrideKey()).OnNode(in.Node, decided(registry.NodeOverrideKey(in.Node))),
	}
	if kv, ok := keys[ref.HealthKey()]; ok {
		i.Health = &registry.Health{}
		if h, err := registry.DecodeHealth(ref, kv.Value); err == nil {
			i.Health = &h
		}
	}
	_, i.Suspect = keys[fmt.Sprint(registry.SuspectMark, record.Lease)]
	i.Status = registry.Effective(&in, i.Health, i.Override, i.Suspect)
	i.Serving = i.Status.Serving()
	return i
}
