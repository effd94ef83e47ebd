package discovery

import "github.com/musterhq/muster/internal/registry"

// record converts the instance to the registry's type, which also has the fields that only Muster
// sets, and keeps those of newer releases.
func (i *Instance) record() registry.Instance {
	l := i.Locality
	r := registry.Instance{
		ID: i.ID, NS: i.NS, Svc: i.Svc, Node: i.Node, Version: i.Version,
		Tags: i.Tags, Meta: i.Meta, TaggedAddrs: i.TaggedAddrs,
		Weight: i.Weight, WarnWeight: i.WarnWeight, Priority: i.Priority, Zero: registry.Zeros(i.Zero),
		Locality: registry.Locality{Region: l.Region, Zone: l.Zone, Host: l.Host, Labels: l.Labels},
		State:    registry.State(i.State), DNSTTLHint: i.DNSTTLHint, Hostname: i.Hostname, Source: i.Source,
		Worker: i.Worker, Addr: i.Addr,
	}
	for _, e := range i.Endpoints {
		r.Endpoints = append(r.Endpoints, e.record())
	}
	return r
}

func (e *Endpoint) record() registry.Endpoint {
	return registry.Endpoint{
		Name: e.Name, Proto: e.Proto, Addr: e.Addr, Port: e.Port, App: e.App,
		Weight: e.Weight, ZeroWeight: e.ZeroWeight,
	}
}

// instanceOf is the inverse of Instance.record.
func instanceOf(i registry.Instance) Instance {
	l := i.Locality
	in := Instance{
		ID: i.ID, NS: i.NS, Svc: i.Svc, Node: i.Node, Version: i.Version,
		Tags: i.Tags, Meta: i.Meta, TaggedAddrs: i.TaggedAddrs,
		Weight: i.Weight, WarnWeight: i.WarnWeight, Priority: i.Priority, Zero: Zeros(i.Zero),
		Locality: Locality{Region: l.Region, Zone: l.Zone, Host: l.Host, Labels: l.Labels},
		State:    State(i.State), DNSTTLHint: i.DNSTTLHint, Hostname: i.Hostname, Source: i.Source,
		Worker: i.Worker, Addr: i.Addr,
	}
	for _, e := range i.Endpoints {
		in.Endpoints = append(in.Endpoints, Endpoint{
			Name: e.Name, Proto: e.Proto, Addr: e.Addr, Port: e.Port, App: e.App,
			Weight: e.Weight, ZeroWeight: e.ZeroWeight,
		})
	}
	return in
}
