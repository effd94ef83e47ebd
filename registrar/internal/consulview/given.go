package consulview

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/registry/consulnode"
)

// restore makes the entry's service look as it was defined. Weights that the definition omitted
// keep the registry's defaults, because load balancers compare them with those of other instances.
func (e *Entry) restore(i *catalog.InstanceView, given consuldef.Service) {
	s, in := &e.Service, &i.Instance
	s.Tags, s.EnableTagOverride, s.SocketPath = given.Tags(s.Tags), given.TagOverride, oneLine(given.SocketPath)
	overridden := i.Override != nil && i.Override.Weight != 0
	e.unweighted = given.NoWeights && !overridden && consulnode.IsExternal(in)
	if !given.NoWeights && in.Weight > 0 && !overridden {
		s.Weights = Weights{int(in.Weight), int(in.WarnWeight)}
	}
	s.Address, s.Locality = cmp.Or(oneLine(given.Address), s.Address), localityOf(given.Locality)
	s.restorePorts(given.Ports)
	if !given.NoAddress && !consulnode.IsExternal(in) { // only Consul's agent derives addresses
		s.tagAddress()
	} else if given.NoAddress && (s.Address == e.Node.Address || consulnode.IsExternal(in)) { // clients fall back to the node's address
		s.Address = ""
	}
}

// CatalogWeights returns the weights that the catalog's routes show. Programs such as Terraform
// compare an external service there with what they wrote, so it has Consul's default.
func (e *Entry) CatalogWeights() Weights {
	if e.unweighted {
		return Weights{1, 1}
	}
	return e.Service.Weights
}

// showsDefaultWeight reports whether an instance that is not external has the registry's default
// weight. Beside it, an external instance with Consul's default would get almost no traffic.
func showsDefaultWeight(i *catalog.InstanceView) bool {
	in := &i.Instance
	return !consulnode.IsExternal(in) && in.WeightAt(nil, registry.StatusPassing) == registry.DefaultWeight
}

func localityOf(l consuldef.Locality) *consuldef.Locality {
	if l == (consuldef.Locality{}) {
		return nil
	}
	return &consuldef.Locality{Region: oneLine(l.Region), Zone: oneLine(l.Zone)}
}

// restorePorts replaces the ports of the instance's endpoints with the given ones, if there are any.
func (s *Service) restorePorts(given []consuldef.Port) {
	for k, p := range given {
		if k == 0 {
			s.Ports = nil
		}
		if k == 0 || p.Default {
			s.Port = int(p.Port)
		}
		if p.Name != "" {
			s.Ports = append(s.Ports, Port{oneLine(p.Name), int(p.Port), p.Default})
		}
	}
}

// tagAddress adds the tagged addresses that Consul derives from a service's IP address.
func (s *Service) tagAddress() {
	ip, err := netip.ParseAddr(s.Address)
	if err != nil {
		return
	}
	family := "_ipv6"
	if ip.Unmap().Is4() {
		family = "_ipv4"
	}
	if s.TaggedAddresses == nil {
		s.TaggedAddresses = map[string]Address{}
	}
	for _, name := range []string{"lan" + family, "wan" + family} {
		if _, ok := s.TaggedAddresses[name]; !ok {
			s.TaggedAddresses[name] = Address{s.Address, s.Port}
		}
	}
}

// Local translates an instance for the agent routes, which show no defaults of the registry or the
// host. The entry has no checks.
func Local(in registry.Instance) (Entry, consuldef.Service) {
	given, _ := consuldef.Decode(in.Consul)
	if given.NoTagged {
		in.TaggedAddrs = nil
	}
	e := View{Redacted: true}.Entry(&catalog.InstanceView{Instance: in})
	// Clients send these names back to the agent, so they keep any control characters.
	e.Service.ID, e.Service.Service = ServiceID(&in), in.GivenName()
	e.Checks = nil
	if given.NoWeights {
		e.Service.Weights = Weights{1, 1}
	}
	return e, given
}

// Defined is like [Entry.Check], but adds what the check's definition says.
func (e *Entry) Defined(given consuldef.Service, id string, status registry.Status, output string) Check {
	c, d := e.Check(id, status, output), given.Checks[id]
	// Clients apply these IDs to other services too, so a service must not be able to use them.
	if d.ID == "serfHealth" || d.ID == "_node_maintenance" || strings.HasPrefix(d.ID, "_service_maintenance") {
		d.ID = ""
	}
	c.CheckID, c.Name, c.Notes, c.Type = cmp.Or(oneLine(d.ID), c.CheckID), cmp.Or(oneLine(d.Name), c.Name), d.Notes, oneLine(d.Type)
	c.Definition = cmp.Or(d.Definition, c.Definition)
	return c
}

// LimitOutput shortens the text of a report as Consul does. A limit of 0 selects the default.
func LimitOutput(text string, limit int) string {
	const room = probe.MaxOutput - 64 // leaves room for the remark
	if limit <= 0 || limit > probe.MaxOutput {
		limit = probe.MaxOutput
	}
	if len(text) <= limit {
		return text
	}
	limit = min(limit, room)
	return fmt.Sprintf("%s ... (captured %d of %d bytes)", probe.Clip(text, limit), limit, len(text))
}
