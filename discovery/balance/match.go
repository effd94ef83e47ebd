package balance

import (
	"cmp"
	"errors"
	"iter"
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// A portRule says which endpoint to use if an instance has none with the target's port name.
type portRule uint8

const (
	// unnamedPort allows an endpoint without a name. It applies if the name is a URL's scheme.
	unnamedPort portRule = iota
	// onlyPort also allows an instance's only endpoint, unless it is named after the other scheme.
	onlyPort
	// onlyMainPort is like onlyPort, but allows no endpoint named metrics or admin.
	onlyMainPort
	// namedPort allows no other endpoint. It applies if the caller has named the port.
	namedPort
)

var (
	errNoPort = errors.New("the serving instances have no such port: name one of theirs, as in _admin._tcp.web.svc or web?port=admin")
	// errOnlyInDNS marks a name that DNS may resolve although it has no endpoint.
	errOnlyInDNS = errors.New("only DNS can resolve the name")
)

// listeners is a sequence of instances, each with one of its endpoints.
type listeners iter.Seq2[*catalog.InstanceView, *registry.Endpoint]

// listeners yields the instances that match t, serving or not, each with its matching endpoint.
func (t Target) listeners(s *catalog.ServiceView) listeners {
	return func(yield func(*catalog.InstanceView, *registry.Endpoint) bool) {
		if s == nil {
			return
		}
		for _, i := range s.Instances {
			if at := t.listener(i); at != nil && !yield(i, at) {
				return
			}
		}
	}
}

// listener returns the endpoint of i that matches t, or nil.
func (t Target) listener(i *catalog.InstanceView) *registry.Endpoint {
	if t.Tag != "" && !slices.Contains(i.Instance.Tags, t.Tag) || t.host != "" && !dnsname.Parse(t.host).Matches(i) {
		return nil
	}
	if t.Port == "" && t.preferredPort == "" {
		if e := i.Instance.DefaultEndpoint("tcp"); e != nil && e.Protocol() == "tcp" {
			return e
		}
		return nil
	}
	var substitute *registry.Endpoint
	for k := range i.Instance.Endpoints {
		switch e := &i.Instance.Endpoints[k]; {
		case e.Protocol() != "tcp":
		case e.Name == cmp.Or(t.Port, t.preferredPort):
			return e
		case t.Port == "":
			if substitute == nil || substitute.IsAuxiliary() && !e.IsAuxiliary() {
				substitute = e
			}
		case t.ports != namedPort && e.Name == "":
			substitute = cmp.Or(substitute, e)
		case (t.ports == onlyPort || t.ports == onlyMainPort && !e.IsAuxiliary()) && hasOnlyPort(i, e):
			substitute = e
		}
	}
	return substitute
}

// hasOnlyPort reports whether e is i's only port, and is not named after a scheme. The port may have
// several names, as while it is being renamed.
func hasOnlyPort(i *catalog.InstanceView, e *registry.Endpoint) bool {
	return !slices.ContainsFunc(i.Instance.Endpoints, func(other registry.Endpoint) bool {
		return other.Addr != e.Addr || other.Port != e.Port || other.Name == "http" || other.Name == "https"
	})
}

// widen returns t with the rule onlyPort if t matches no instance in s. As long as it matches one,
// healthy or not, instances with other port names are taken to serve something else. An instance
// that is still starting does not count, because it may be the first of a release that renames the
// port.
func (t Target) widen(s *catalog.Snapshot) Target {
	if t.ports != unnamedPort {
		return t
	}
	route, _ := t.route(s)
	rule := onlyPort
	for i := range t.listeners(route.Whole.Service) {
		if i.Serving || i.Instance.State != registry.StateStarting {
			return t
		}
		rule = onlyMainPort
	}
	t.ports = rule
	return t
}

// bestAddresses returns the addresses of the serving instances that have the best priority. A list of
// addresses cannot mark the standbys.
func (t Target) bestAddresses(v *catalog.ServiceView) (addrs []string) {
	var best uint32
	for i, at := range t.listeners(v) {
		switch priority := i.Instance.PriorityOrDefault(); {
		case !i.Serving:
		case addrs == nil || priority < best:
			addrs, best = []string{address(at)}, priority
		case priority == best:
			addrs = append(addrs, address(at))
		}
	}
	return addrs
}

// explainEmpty returns the reason why t has no endpoint in the service v, which may be nil.
// routeErr is the error from t.route. The result is nil if simply no instance is serving.
func (t Target) explainEmpty(v *catalog.ServiceView, routeErr error) error {
	name := dnsname.Parse(t.host)
	if name.Consul && (v == nil || len(v.Instances) == 0) { // its instances may have no port
		return errOnlyInDNS
	}
	if v == nil || routeErr != nil {
		return routeErr
	}
	t.Port = ""
	for i := range t.listeners(v) {
		if i.Serving {
			return errNoPort
		}
	}
	if v.Policy.ExternalName != "" && t.ports != namedPort && len(name.Filters) == 0 && name.ID == "" {
		return errOnlyInDNS
	}
	return nil
}
