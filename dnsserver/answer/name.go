package answer

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery"
)

// kind is what a name below the zone stands for, by its shape alone.
type kind uint8

const (
	unknown      kind = iota
	apex              // Z
	cut               // svc.Z, service.Z, node.Z, dc.Z: names below it, and a start of authority for who delegates only them
	branch            // dns.Z and the like: names below it, no records
	nsHost            // ns.dns.Z
	version           // dns-version.Z
	node              // id.node.Z
	service           // a service, or the instances of it that the filters let through
	protocol          // _proto before a service: names below it, no records
	port              // _port._proto before a service
	filterBranch      // tag or zone before a service: names below it, no records
	instance          // id.svc.ns
	browse            // b._dns-sd._udp before a service or the zone: where DNS-SD looks for services
	portKinds         // _services._dns-sd._udp before a service or the zone
	portInstance      // id._port._proto before a service: one that a browser was told of
	zonePort          // _port._proto.Z: all instances that have such a port
	unavailable       // any name in a data centre that has no usable copy
)

// place is a name taken apart.
type place struct {
	kind kind
	// ns and svc name the service, or alias does, which is a name relative to the zone.
	ns, svc, alias string
	id             string
	port, proto    string // without their underscores
	filters        []filter
	single         bool // svc was one label and may be a namespace
}

// filter lets instances through that have a tag or run in a zone.
type filter struct {
	by    string // "tag" or "zone"
	value string
}

// cutOf is the label of Z's child that name lies below, or is, and that has a start of authority of its own. A resolver
// that was given svc.Z alone takes no denial signed by Z.
func cutOf(rel string) string {
	label := rel[strings.LastIndexByte(rel, '.')+1:]
	switch label {
	case "svc", "service", "node", "dc":
		return label
	}
	return ""
}

// locate takes a name inside the zone apart.
func (z *Zone) locate(name string) place {
	if name == z.origin {
		return place{kind: apex}
	}
	rel := strings.TrimSuffix(name, z.suffix)
	switch rel {
	case "svc", "service", "node":
		return place{kind: cut}
	case "dns":
		return place{kind: branch}
	case "ns.dns":
		return place{kind: nsHost}
	case "dns-version":
		return place{kind: version}
	}
	labels := strings.Split(rel, ".")
	if slices.Contains(labels, "") {
		return place{}
	}
	last := len(labels) - 1
	switch labels[last] {
	case "node":
		if last == 1 {
			return place{kind: node, id: labels[0]}
		}
		return place{}
	case "dns", "dns-version":
		return place{}
	case "svc":
		return inServices(labels[:last])
	case "service":
		return asConsul(labels[:last])
	}
	p, rest := front(labels)
	if len(rest) == 0 {
		return ofZone(p)
	}
	p.alias = strings.Join(rest, ".")
	return p
}

// front takes apart what may stand before any service's name: an instance and a port, what DNS-SD asks for, and filters.
// The kind is that of the whole if a service's name follows.
func front(labels []string) (place, []string) {
	p := place{kind: service}
	under := 0
	for under < len(labels) && labels[under][0] == '_' {
		under++
	}
	if under == 0 && len(labels) > 2 && labels[1][0] == '_' && labels[2][0] == '_' {
		p.kind, p.id = portInstance, labels[0]
		if labels[1] == "_dns-sd" && labels[2] == "_udp" {
			p.kind = browse
		}
		p.port, p.proto, labels = labels[1][1:], labels[2][1:], labels[3:]
	}
	switch {
	case under == 1:
		p.kind, p.proto = protocol, labels[0][1:]
	case under == 2:
		p.kind, p.port, p.proto = port, labels[0][1:], labels[1][1:]
		if p.port == "dns-sd" && p.proto == "udp" {
			p.kind = branch
		}
	case under == 3 && labels[0] == "_services" && labels[1] == "_dns-sd" && labels[2] == "_udp":
		p.kind = portKinds
	case under > 2:
		return place{}, labels
	}
	labels = labels[under:]
	if p.kind == service && len(labels) > 1 && isFilter(labels[0]) && !isFilter(labels[1]) {
		p.kind, p.id, labels = filterBranch, labels[0], labels[1:]
	}
	for len(labels) > 1 && isFilter(labels[1]) {
		p.filters = append(p.filters, filter{labels[1], labels[0]})
		labels = labels[2:]
	}
	return p, labels
}

func isFilter(label string) bool { return label == "tag" || label == "zone" }

// inServices takes apart what stands before svc.Z.
func inServices(labels []string) place {
	p, rest := front(labels)
	switch {
	case len(rest) == 0:
		return rfc2782(p)
	case len(rest) == 1:
		p.svc, p.ns, p.single = rest[0], discovery.DefaultNamespace, p.kind == service && len(p.filters) == 0
	case len(rest) == 2:
		p.svc, p.ns = rest[0], rest[1]
	case len(rest) == 3 && p.kind == service && len(p.filters) == 0:
		return place{kind: instance, id: rest[0], svc: rest[1], ns: rest[2]}
	default:
		return place{}
	}
	return p
}

// asConsul takes apart what stands before service.Z, as Consul's clients ask for it: web, v2.web, _web._v2.
func asConsul(labels []string) place {
	p := place{kind: service, ns: discovery.DefaultNamespace, svc: labels[len(labels)-1]}
	switch {
	case labels[0][0] == '_':
		p, rest := front(labels)
		if len(rest) > 0 {
			return place{}
		}
		return rfc2782(p)
	case len(labels) == 2:
		p.filters = []filter{{"tag", labels[0]}}
	case len(labels) > 2:
		return place{}
	}
	return p
}

// rfc2782 is Consul's way to ask for SRV records: _web._tcp for the service web, _web._v2 for its instances tagged v2.
func rfc2782(p place) place {
	switch {
	case len(p.filters) > 0 || p.id != "":
		return place{}
	case p.kind == protocol:
		return place{kind: branch}
	case p.kind != port:
		return place{}
	}
	q := place{kind: service, ns: discovery.DefaultNamespace, svc: p.port}
	if p.proto != "tcp" && p.proto != "udp" {
		q.filters = []filter{{"tag", p.proto}}
	}
	return q
}

// ofZone is what DNS-SD asks of the zone as a whole.
func ofZone(p place) place {
	switch {
	case len(p.filters) > 0:
		return place{}
	case p.kind == port:
		p.kind = zonePort
	case p.kind == protocol && (p.proto == "tcp" || p.proto == "udp"):
		p.kind = branch
	case p.kind != browse && p.kind != portKinds && p.kind != branch:
		return place{}
	}
	return p
}
