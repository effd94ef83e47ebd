// Package dnsname parses the names in the registry's DNS zone. The DNS server and the balancer share
// it, so that a name means the same to both. Package dnsserver/answer lists the names.
package dnsname

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// A Kind classifies a name in the zone by its syntax alone.
type Kind uint8

// The kinds of names.
const (
	Unknown Kind = iota
	Apex         // the zone's own name, written Z in these comments
	// svc.Z, service.Z, node.Z or dc.Z (Z is the zone): an empty non-terminal with its own SOA.
	Cut
	Branch       // an empty non-terminal such as dns.Z
	NSHost       // ns.dns.Z, where Z is the zone: the name server's own name
	Version      // dns-version.Z, where Z is the zone
	Node         // id.node.Z, where Z is the zone
	Service      // a service, or its instances that match the filters
	Protocol     // _proto before a service: an empty non-terminal
	Port         // _port._proto before a service's name: one named port of the service
	FilterBranch // "tag" or "zone" before a service's name: an empty non-terminal
	Instance     // one instance, named as ID.SERVICE.NAMESPACE
	Browse       // b._dns-sd._udp before a service or the zone: the DNS-SD browsing domain
	PortKinds    // _services._dns-sd._udp before a service or the zone
	PortInstance // id._port._proto before a service: a DNS-SD service instance name
	ZonePort     // _port._proto.Z: the instances of all services that have this port
	Unavailable  // any name in a data centre that has no usable replica
)

// A Name is a name split into its components.
type Name struct {
	Kind Kind
	// The service is identified either by the fields NS and Svc, or by the field Alias. An alias is
	// a name relative to the zone.
	NS, Svc, Alias string
	ID             string
	Port, Proto    string // without their underscores
	Filters        []Filter
	// Single is set if the name has only one label for the service and no namespace label. The
	// label stored in Svc may then be the name of a namespace instead of a service.
	Single bool
	// Consul is set for a service's name in one of Consul's forms.
	Consul bool
	// RFC2782 is set for a service's name of the form _web._tcp or _web._TAG, which exists for SRV.
	// Proto is then set if the second label is _tcp or _udp.
	RFC2782 bool
}

// A Filter selects instances by tag or locality zone.
type Filter struct {
	By    string // "tag" or "zone"
	Value string
}

// StoredService returns the label under which the registry stores the service Svc. A service such as
// Web_1 is stored under a valid DNS label that is derived from its name.
func (p Name) StoredService() string {
	if p.Consul || strings.Contains(p.Svc, "_") {
		return StoredLabel(p.Svc)
	}
	return p.Svc
}

// Matches reports whether an instance has the ID, tags and zones that the name asks for.
func (p Name) Matches(i *catalog.InstanceView) bool {
	if p.ID != "" && p.Kind != FilterBranch && i.Instance.ID != p.ID {
		return false
	}
	for _, f := range p.Filters {
		is := func(value string) bool { return strings.EqualFold(value, f.Value) }
		if strings.Contains(f.Value, "?") || f.By == "zone" && !is(i.Instance.Locality.Zone) || f.By == "tag" && !slices.ContainsFunc(i.Instance.Tags, is) {
			return false
		}
	}
	return true
}

// CutOf takes a name relative to the zone and returns its last label, if that label names a
// subdomain with its own SOA. Otherwise it returns "". Subdomains such as svc.Z, where Z is the
// zone, need their own SOA. A resolver that delegates only svc.Z rejects negative answers that
// carry the SOA of Z.
func CutOf(rel string) string {
	label := rel[strings.LastIndexByte(rel, '.')+1:]
	switch label {
	case "svc", "service", "node", "dc":
		return label
	}
	return ""
}

// Parse parses a lower-case name that is relative to the zone and has no data centre.
func Parse(rel string) Name {
	switch rel {
	case "svc", "service", "node":
		return Name{Kind: Cut}
	case "dns":
		return Name{Kind: Branch}
	case "ns.dns":
		return Name{Kind: NSHost}
	case "dns-version":
		return Name{Kind: Version}
	}
	labels := strings.Split(rel, ".")
	if slices.Contains(labels, "") {
		return Name{}
	}
	last := len(labels) - 1
	switch labels[last] {
	case "node":
		return Name{Kind: Node, ID: StoredLabel(strings.Join(labels[:last], "."))}
	case "dns", "dns-version":
		return Name{}
	case "svc":
		return parseSvcName(labels[:last])
	case "service":
		return ParseConsul(labels[:last])
	}
	p, rest := parsePrefix(labels)
	if len(rest) == 0 {
		return parseZoneWide(p)
	}
	p.Alias = strings.Join(rest, ".")
	return p
}

// parsePrefix parses the labels that may precede a service's name (instance, port, DNS-SD labels,
// filters) and returns the remaining labels. It sets the result's kind on the assumption that the
// remaining labels name a service.
func parsePrefix(labels []string) (Name, []string) {
	p := Name{Kind: Service}
	under := 0
	for under < len(labels) && labels[under][0] == '_' && !startsWithFilter(labels[under:]) {
		under++
	}
	if under == 0 && len(labels) > 2 && labels[1][0] == '_' && labels[2][0] == '_' {
		p.Kind, p.ID = PortInstance, labels[0]
		if labels[1] == "_dns-sd" && labels[2] == "_udp" {
			p.Kind = Browse
		}
		p.Port, p.Proto, labels = labels[1][1:], labels[2][1:], labels[3:]
	}
	switch {
	case under == 1:
		p.Kind, p.Proto = Protocol, labels[0][1:]
	case under == 2:
		p.Kind, p.Port, p.Proto = Port, labels[0][1:], labels[1][1:]
		if p.Port == "dns-sd" && p.Proto == "udp" {
			p.Kind = Branch
		}
	case under == 3 && labels[0] == "_services" && labels[1] == "_dns-sd" && labels[2] == "_udp":
		p.Kind = PortKinds
	case under > 2:
		return Name{}, labels
	}
	labels = labels[under:]
	if p.Kind == Service && len(labels) > 1 && isFilter(labels[0]) && !isFilter(labels[1]) {
		p.Kind, p.ID, labels = FilterBranch, labels[0], labels[1:]
	}
	for len(labels) > 1 && isFilter(labels[1]) {
		p.Filters = append(p.Filters, Filter{labels[1], labels[0]})
		labels = labels[2:]
	}
	return p, labels
}

// cutDottedFilters adds the filters at the start of labels to p, and returns the remaining labels.
// Their values may have dots, as in v1.2.tag.web.
func (p *Name) cutDottedFilters(labels []string) []string {
	for len(labels) > 2 {
		n := slices.IndexFunc(labels[1:len(labels)-1], isFilter) + 1
		if n == 0 {
			break
		}
		p.Filters = append(slices.Clip(p.Filters), Filter{labels[n], strings.Join(labels[:n], ".")})
		labels = labels[n+1:]
	}
	return labels
}

// FilteredAlias returns the meaning of p if no service has the alias p.Alias. The alias
// v1.2.tag.shop then stands for the instances of shop that have the tag v1.2. FilteredAlias reports
// false if there is no such meaning.
func (p Name) FilteredAlias() (Name, bool) {
	q := p
	q.Alias = strings.Join(q.cutDottedFilters(strings.Split(p.Alias, ".")), ".")
	return q, q.Alias != p.Alias
}

// startsWithFilter reports whether the first label is the value of a filter, such as the tag _x in
// _x.tag.web.
func startsWithFilter(labels []string) bool {
	return len(labels) > 2 && isFilter(labels[1]) && !isFilter(labels[2])
}

func isFilter(label string) bool { return label == "tag" || label == "zone" }

// parseSvcName parses the labels that precede "svc.Z" in a name, where Z is the zone.
func parseSvcName(labels []string) Name {
	p, rest := parsePrefix(labels)
	rest = p.cutDottedFilters(rest)
	switch {
	case len(rest) == 0:
		return parseRFC2782(p)
	case len(rest) == 1:
		p.Svc, p.NS, p.Single = rest[0], registry.DefaultNamespace, p.Kind == Service && len(p.Filters) == 0
	case len(rest) == 2:
		p.Svc, p.NS = rest[0], rest[1]
	case len(rest) == 3 && p.Kind == Service && len(p.Filters) == 0:
		return Name{Kind: Instance, ID: rest[0], Svc: rest[1], NS: rest[2]}
	default:
		return Name{}
	}
	return p
}

// parseRFC2782 parses SRV names below svc: _web._tcp selects the service web, and _web._v2 selects
// the instances of web that have the tag v2.
func parseRFC2782(p Name) Name {
	switch {
	case len(p.Filters) > 0 || p.ID != "":
		return Name{}
	case p.Kind == Protocol:
		return Name{Kind: Branch}
	case p.Kind != Port:
		return Name{}
	}
	q := Name{Kind: Service, NS: registry.DefaultNamespace, Svc: p.Port, RFC2782: true}
	if p.Proto == "tcp" || p.Proto == "udp" {
		q.Proto = p.Proto
	} else {
		q.Filters = []Filter{{"tag", p.Proto}}
	}
	return q
}

// parseZoneWide interprets p as a DNS-SD name whose domain is the whole zone.
func parseZoneWide(p Name) Name {
	switch {
	case len(p.Filters) > 0:
		return Name{}
	case p.Kind == Port:
		p.Kind = ZonePort
	case p.Kind == Protocol && (p.Proto == "tcp" || p.Proto == "udp"):
		p.Kind = Branch
	case p.Kind != Browse && p.Kind != PortKinds && p.Kind != Branch:
		return Name{}
	}
	return p
}

// ParseConsul parses the labels that precede "service.Z" in a name, where Z is the zone. It
// accepts Consul's forms: web, TAG.web and _web._TAG. In the second form, the tag may contain dots.
func ParseConsul(labels []string) Name {
	last := len(labels) - 1
	p := Name{Kind: Service, Consul: true, NS: registry.DefaultNamespace, Svc: labels[last]}
	switch {
	case last == 0 && labels[0][0] == '_':
		return Name{Kind: Branch}
	case last == 1 && labels[0][0] == '_' && labels[1][0] == '_':
		p.Svc, p.RFC2782 = labels[0][1:], true
		if labels[1] != "_tcp" {
			p.Filters = []Filter{{"tag", labels[1][1:]}}
		}
		if labels[1] == "_tcp" || labels[1] == "_udp" {
			p.Proto = labels[1][1:]
		}
	case last > 0:
		p.Filters = []Filter{{"tag", strings.Join(labels[:last], ".")}}
	}
	return p
}

// StoredLabel returns the label under which the registry stores a service or node that Consul
// clients know by the given name. A name with a placeholder is returned unchanged, and so matches
// nothing.
func StoredLabel(name string) string {
	if strings.Contains(name, "?") {
		return name
	}
	return registry.Label(name)
}
