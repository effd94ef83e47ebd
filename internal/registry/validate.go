package registry

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"unicode/utf8"

	cliptext "github.com/musterhq/muster/internal/base/clip"
)

// These are the limits for one record. They ensure that a full batch of records fits in one request
// to the store, and that every name is valid in DNS.
const (
	MaxLabel     = 63
	MaxFQDN      = 253
	MaxTags      = 64
	MaxTag       = 255
	MaxMeta      = 64
	MaxMetaKey   = 255
	MaxMetaValue = 8 << 10
	MaxEndpoints = 16
	MaxText      = 255
	maxWeight    = 65535 // SRV weight and priority are 16 bits
)

// These limits apply to an instance that was defined in Consul's terms. Routers such as Traefik
// read whole rules from its tags.
const (
	maxConsulTags     = 1024
	maxConsulTagBytes = 64 << 10 // for all tags together
	maxConsulDetails  = 64 << 10
)

// ErrInvalid is wrapped by all validation errors.
var ErrInvalid = errors.New("invalid registration")

// A FieldError describes an invalid field and how to fix it.
type FieldError struct {
	Field, Problem, Remedy string
}

func (e *FieldError) Error() string { return e.Field + ": " + e.Problem + ": " + e.Remedy }

// Unwrap makes errors.Is(err, ErrInvalid) true.
func (e *FieldError) Unwrap() error { return ErrInvalid }

// Naming holds the cluster's DNS zone and data centre. Both are part of every DNS name, so they
// limit how long an instance's names may be.
type Naming struct {
	Zone string // "muster.internal." if empty
	DC   string // "dc1" if empty
}

// DefaultZone is the default DNS zone.
const DefaultZone = "muster.internal."

// isReserved reports whether label is a keyword in DNS names, as in web.default.svc or v2.tag.web.
// Using it as a name would make queries ambiguous.
func isReserved(label string) bool {
	switch label {
	case "svc", "tag", "node", "dc", "zone", "query", "addr", "any", "*":
		return true
	}
	return false
}

// isName reports whether s is one lower-case DNS label (letters, digits and inner hyphens).
func isName(s string) bool {
	if len(s) == 0 || len(s) > MaxLabel || s[0] == '-' || s[len(s)-1] == '-' {
		return false
	}
	for i := 0; i < len(s); i++ {
		c := s[i]
		if !(c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || c == '-') {
			return false
		}
	}
	return true
}

type problems []error

func (p *problems) add(field, problem, remedy string) {
	*p = append(*p, &FieldError{Field: field, Problem: problem, Remedy: remedy})
}

func (p problems) err() error { return errors.Join(p...) }

func (p *problems) name(field, v string) {
	switch {
	case v == "":
		p.add(field, "is empty", "specify a name that consists of a–z, 0–9 and -")
	case isReserved(v):
		p.add(field, fmt.Sprintf("%q is a reserved word in DNS names", v), "choose another name")
	default:
		p.label(field, v, MaxLabel)
	}
}

func (p *problems) label(field, v string, limit int) {
	switch {
	case len(v) > limit:
		p.add(field, fmt.Sprintf("%q has %d characters", clip(v), len(v)), fmt.Sprintf("use at most %d", limit))
	case !isName(v):
		p.add(field, fmt.Sprintf("%q is not a DNS label", clip(v)), "use only a–z, 0–9 and -, not beginning or ending with -")
	}
}

func (p *problems) text(field, v string, limit int) {
	if len(v) > limit {
		p.add(field, fmt.Sprintf("has %d bytes", len(v)), fmt.Sprintf("use at most %d", limit))
	} else if !utf8.ValidString(v) {
		p.add(field, "is not UTF-8", "encode it as UTF-8")
	}
}

func (p *problems) meta(field string, m map[string]string) {
	if len(m) > MaxMeta {
		p.add(field, fmt.Sprintf("has %d pairs", len(m)), fmt.Sprintf("use at most %d", MaxMeta))
		return
	}
	for _, k := range sortedKeys(m) {
		if k == "" || len(k) > MaxMetaKey || strings.ContainsRune(k, '=') || !isPrintable(k) {
			p.add(field, fmt.Sprintf("key %q is invalid", clip(k)), fmt.Sprintf("use 1 to %d printable ASCII characters without =", MaxMetaKey))
		}
		p.text(field+"."+clip(k), m[k], MaxMetaValue)
	}
}

// Validate reports all invalid fields of a normalized instance. It uses n to compute the length of
// the instance's DNS names.
func (i *Instance) Validate(n Naming) error {
	var p problems
	p.name("id", i.ID)
	p.name("ns", i.NS)
	p.name("svc", i.Svc)
	if i.Node != "" {
		p.name("node", i.Node)
	}
	p.text("version", i.Version, MaxText)
	p.text("owner", i.Owner, MaxText)
	p.text("hostname", i.Hostname, MaxText)
	consul := i.Consul != ""
	p.tags(i.Tags, consul)
	if len(i.Consul) > maxConsulDetails {
		p.add("consul", fmt.Sprintf("has %d bytes", len(i.Consul)),
			fmt.Sprintf("shorten the notes and definitions of the checks to %d bytes in total", maxConsulDetails))
	} else if consul && !isObject(i.Consul) {
		p.add("consul", "is not a JSON object", "leave it empty")
	}
	p.meta("meta", i.Meta)
	p.meta("tagged_addrs", i.TaggedAddrs)
	p.weight("weight", i.Weight)
	p.weight("warn_weight", i.WarnWeight)
	p.weight("priority", i.Priority)
	p.text("locality.region", i.Locality.Region, MaxText)
	p.text("locality.zone", i.Locality.Zone, MaxText)
	p.text("locality.host", i.Locality.Host, MaxText)
	p.meta("locality.labels", i.Locality.Labels)
	p.text("original_name", i.OriginalName, MaxText)
	p.text("original_id", i.OriginalID, MaxText)
	p.text("agent_source", i.Source, MaxText)
	if problem, remedy := checkHost(i.Addr, consul); i.Addr != "" && problem != "" {
		p.add("addr", problem, remedy)
	}
	if !i.Worker {
		p.endpoints(i.Endpoints, consul)
	} else if len(i.Endpoints) > 0 {
		p.add("endpoints", "a worker cannot have endpoints", "remove the endpoints, or do not declare the instance a worker")
	}
	if len(p) == 0 {
		p.fqdn(i, n)
	}
	return p.err()
}

func (p *problems) tags(tags []string, consul bool) {
	maxCount, maxSize, total := MaxTags, MaxTag, 0
	if consul {
		maxCount, maxSize = maxConsulTags, maxConsulTagBytes
	}
	if len(tags) > maxCount {
		p.add("tags", fmt.Sprintf("has %d tags", len(tags)), fmt.Sprintf("use at most %d", maxCount))
		return
	}
	for k, t := range tags {
		total += len(t)
		if t == "" || len(t) > maxSize || !utf8.ValidString(t) || strings.ContainsFunc(t, isControl) {
			p.add(fmt.Sprintf("tags[%d]", k), fmt.Sprintf("%q is not a valid tag", clip(t)), fmt.Sprintf("use 1 to %d bytes of printable text", maxSize))
		}
	}
	if consul && total > maxConsulTagBytes {
		p.add("tags", fmt.Sprintf("has %d bytes in total", total), fmt.Sprintf("use at most %d", maxConsulTagBytes))
	}
}

func (p *problems) weight(field string, w uint32) {
	if w > maxWeight {
		p.add(field, fmt.Sprintf("%d is out of range", w), "use 0 to 65535")
	}
}

func (p *problems) endpoints(es []Endpoint, consul bool) {
	if len(es) == 0 {
		p.add("endpoints", "is empty", "specify at least one port")
	}
	if len(es) > MaxEndpoints {
		p.add("endpoints", fmt.Sprintf("has %d endpoints", len(es)), fmt.Sprintf("use at most %d", MaxEndpoints))
		return
	}
	for k := range es {
		e := &es[k]
		field := fmt.Sprintf("endpoints[%d]", k)
		if e.Name != "" {
			// Leave room for the "_" that DNS puts before the name.
			p.label(field+".name", e.Name, MaxLabel-1)
		} else if len(es) > 1 {
			p.add(field+".name", "is empty", "name every endpoint if there are several")
		}
		if e.Proto != "" {
			p.label(field+".proto", e.Proto, MaxLabel-1)
		}
		if e.Port == 0 || e.Port > 65535 {
			p.add(field+".port", fmt.Sprintf("%d is out of range", e.Port), "use 1 to 65535")
		}
		if problem, remedy := checkHost(e.Addr, consul); problem != "" {
			p.add(field+".addr", problem, remedy)
		}
		p.text(field+".app", e.App, MaxText)
		p.weight(field+".weight", e.Weight)
		for j := range k {
			o := &es[j]
			if o.Name == e.Name && o.Proto == e.Proto && o.Addr == e.Addr {
				p.add(field, fmt.Sprintf("repeats endpoints[%d] (%s/%s at %s)", j, e.Name, e.Proto, e.Addr), "use another name or address")
			}
		}
	}
}

// checkHost is like checkAddr, but optionally accepts underscores, which are common in the names of
// containers.
func checkHost(addr string, underscores bool) (problem, remedy string) {
	if underscores && strings.Contains(addr, "_") && !strings.Contains(addr, ":") {
		if problem, _ := checkAddr(strings.ReplaceAll(addr, "_", "x")); problem == "" {
			return "", ""
		}
	}
	return checkAddr(addr)
}

// checkAddr describes the problem with an endpoint address, or returns empty strings if it is
// valid.
func checkAddr(addr string) (problem, remedy string) {
	if addr == "" {
		return "is empty", "specify an IP address or a host name"
	}
	if ip, err := netip.ParseAddr(addr); err == nil {
		switch {
		case ip.Zone() != "":
			return fmt.Sprintf("%q has an IPv6 zone", addr), "use an address that other machines can reach"
		case ip.IsUnspecified():
			return fmt.Sprintf("%q is the unspecified address", addr), "use the address that clients connect to, not the listen address"
		}
		return "", ""
	}
	host := strings.TrimSuffix(addr, ".")
	if len(host) > MaxFQDN {
		return fmt.Sprintf("%q has %d characters", clip(addr), len(host)), fmt.Sprintf("use at most %d", MaxFQDN)
	}
	numeric := true
	for label := range strings.SplitSeq(host, ".") {
		if !isName(strings.ToLower(label)) {
			return fmt.Sprintf("%q is neither an IP address nor a host name", clip(addr)), "use an address without a port, or a host name in its ASCII form (xn--…)"
		}
		numeric = strings.Trim(label, "0123456789") == ""
	}
	if numeric { // as in 10.0.0.256; a host name cannot end in a numeric label
		return fmt.Sprintf("%q is neither an IP address nor a host name", clip(addr)), "use four numbers from 0 to 255 separated by dots, or a host name"
	}
	return "", ""
}

// fqdn checks the length of the instance's longest DNS name,
// _<endpoint>._tcp.<id>.<svc>.<ns>.svc.<dc>.dc.<zone>.
func (p *problems) fqdn(i *Instance, n Naming) {
	zone := cmp.Or(strings.Trim(n.Zone, "."), strings.Trim(DefaultZone, "."))
	dc := cmp.Or(n.DC, "dc1")
	longest := 0
	for k := range i.Endpoints {
		e := &i.Endpoints[k]
		l := len("_.") + len(e.Proto)
		if e.Name != "" {
			l += len("_.") + len(e.Name)
		}
		longest = max(longest, l)
	}
	total := longest + len(i.ID) + len(i.Svc) + len(i.NS) + len("...svc.") + len(dc) + len(".dc.") + len(zone)
	if total > MaxFQDN {
		p.add("id", fmt.Sprintf("the instance's longest DNS name has %d characters", total),
			fmt.Sprintf("shorten id, svc, ns or endpoint names by %d characters", total-MaxFQDN))
	}
}

func isControl(r rune) bool { return r < 0x20 || r == 0x7f }

func isPrintable(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < 0x20 || r > 0x7e })
}

// clip truncates s to 80 bytes for use in an error message.
func clip(s string) string { return cliptext.Within(s, 80) }
