package answer

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery"
)

// A kind classifies a name in the zone by its syntax alone.
type kind uint8

const (
	unknown kind = iota
	apex         // the zone's own name, written Z in these comments
	// svc.Z, service.Z, node.Z or dc.Z (Z is the zone): an empty non-terminal with its own SOA.
	cut
	branch       // an empty non-terminal such as dns.Z
	nsHost       // ns.dns.Z, where Z is the zone: the name server's own name
	version      // dns-version.Z, where Z is the zone
	node         // id.node.Z, where Z is the zone
	service      // a service, or its instances that match the filters
	protocol     // _proto before a service: an empty non-terminal
	port         // _port._proto before a service's name: one named port of the service
	filterBranch // "tag" or "zone" before a service's name: an empty non-terminal
	instance     // one instance, named as ID.SERVICE.NAMESPACE
	browse       // b._dns-sd._udp before a service or the zone: the DNS-SD browsing domain
	portKinds    // _services._dns-sd._udp before a service or the zone
	portInstance // id._port._proto before a service: a DNS-SD service instance name
	zonePort     // _port._proto.Z: the instances of all services that have this port
	unavailable  // any name in a data centre that has no usable replica
)

// A parsedName is a name split into its components.
type parsedName struct {
	kind kind
	// The service is identified either by the fields ns and svc, or by the field alias. An alias is
	// a name relative to the zone.
	ns, svc, alias string
	id             string
	port, proto    string // without their underscores
	filters        []filter
	// single is set if the name has only one label for the service and no namespace label. The
	// label stored in svc may then be the name of a namespace instead of a service.
	single bool
	// consul is set for a service's name in one of Consul's forms, and udp for the form _web._udp.
	consul, udp bool
}

// A filter selects instances by tag or locality zone.
type filter struct {
	by    string // "tag" or "zone"
	value string
}

// cutOf takes a name relative to the zone and returns its last label, if that label names a
// subdomain with its own SOA. Otherwise it returns "". Subdomains such as svc.Z, where Z is the
// zone, need their own SOA. A resolver that delegates only svc.Z rejects negative answers that
// carry the SOA of Z.
func cutOf(rel string) string {
	label := rel[strings.LastIndexByte(rel, '.')+1:]
	switch label {
	case "svc", "service", "node", "dc":
		return label
	}
	return ""
}

// parseName parses a name inside the zone.
func (z *Zone) parseName(name string) parsedName {
	if name == z.origin {
		return parsedName{kind: apex}
	}
	rel := strings.TrimSuffix(name, z.suffix)
	switch rel {
	case "svc", "service", "node":
		return parsedName{kind: cut}
	case "dns":
		return parsedName{kind: branch}
	case "ns.dns":
		return parsedName{kind: nsHost}
	case "dns-version":
		return parsedName{kind: version}
	}
	labels := strings.Split(rel, ".")
	if slices.Contains(labels, "") {
		return parsedName{}
	}
	last := len(labels) - 1
	switch labels[last] {
	case "node":
		return parsedName{kind: node, id: storedLabel(strings.Join(labels[:last], "."))}
	case "dns", "dns-version":
		return parsedName{}
	case "svc":
		return parseSvcName(labels[:last])
	case "service":
		return parseConsulName(labels[:last])
	}
	p, rest := parsePrefix(labels)
	if len(rest) == 0 {
		return parseZoneWide(p)
	}
	p.alias = strings.Join(rest, ".")
	return p
}

// parsePrefix parses the labels that may precede a service's name (instance, port, DNS-SD labels,
// filters) and returns the remaining labels. It sets the result's kind on the assumption that the
// remaining labels name a service.
func parsePrefix(labels []string) (parsedName, []string) {
	p := parsedName{kind: service}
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
		return parsedName{}, labels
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

// parseSvcName parses the labels that precede "svc.Z" in a name, where Z is the zone.
func parseSvcName(labels []string) parsedName {
	p, rest := parsePrefix(labels)
	switch {
	case len(rest) == 0:
		return parseRFC2782(p)
	case len(rest) == 1:
		p.svc, p.ns, p.single = rest[0], discovery.DefaultNamespace, p.kind == service && len(p.filters) == 0
	case len(rest) == 2:
		p.svc, p.ns = rest[0], rest[1]
	case len(rest) == 3 && p.kind == service && len(p.filters) == 0:
		return parsedName{kind: instance, id: rest[0], svc: rest[1], ns: rest[2]}
	default:
		return parsedName{}
	}
	return p
}

// parseRFC2782 parses SRV names below svc: _web._tcp selects the service web, and _web._v2 selects
// the instances of web that have the tag v2.
func parseRFC2782(p parsedName) parsedName {
	switch {
	case len(p.filters) > 0 || p.id != "":
		return parsedName{}
	case p.kind == protocol:
		return parsedName{kind: branch}
	case p.kind != port:
		return parsedName{}
	}
	q := parsedName{kind: service, ns: discovery.DefaultNamespace, svc: p.port}
	if p.proto != "tcp" && p.proto != "udp" {
		q.filters = []filter{{"tag", p.proto}}
	}
	return q
}

// parseZoneWide interprets p as a DNS-SD name whose domain is the whole zone.
func parseZoneWide(p parsedName) parsedName {
	switch {
	case len(p.filters) > 0:
		return parsedName{}
	case p.kind == port:
		p.kind = zonePort
	case p.kind == protocol && (p.proto == "tcp" || p.proto == "udp"):
		p.kind = branch
	case p.kind != browse && p.kind != portKinds && p.kind != branch:
		return parsedName{}
	}
	return p
}
