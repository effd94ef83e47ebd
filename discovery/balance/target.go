package balance

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// A Target selects the instances of a service.
type Target struct {
	NS, Service string
	// Port is the endpoint name. If empty, each instance's default TCP port is used, as in DNS.
	Port string
	// Tag, if set, selects only instances with this tag.
	Tag string
	// Policy, if set, overrides the service's policy. The package comment lists the policies.
	Policy string
	// DC, if set, names the only data centre to use. Otherwise the local data centre is used first,
	// and then those in the service's failover policy.
	DC string

	// host is the target's DNS name, without the zone and the data centre. It is set only if the name
	// says more than the fields above: if it has filters or an instance, or is in Consul's form.
	host string
	// ports says which endpoints may stand in for the one named Port.
	ports portRule
	// preferredPort names the endpoint to use before the first one, if Port is empty.
	preferredPort string
}

func (t Target) String() string {
	s := t.Service + "." + t.NS
	if t.Tag != "" {
		s = t.Tag + ".tag." + s
	}
	name := dnsname.Parse(t.host)
	for _, f := range name.Filters {
		s = f.Value + "." + f.By + "." + s
	}
	if name.ID != "" {
		s = name.ID + "." + s
	}
	if t.DC != "" {
		s += " in " + t.DC
	}
	if t.Port != "" {
		s += ", port " + t.Port
	}
	return s
}

// ParseTarget parses a service name with optional parameters, such as "web" or
// "web.shop?port=http&tag=v2&policy=ring&dc=eu".
func ParseTarget(s string) (Target, error) {
	name, query, _ := strings.Cut(s, "?")
	q, err := url.ParseQuery(query)
	if err != nil {
		return Target{}, fmt.Errorf("target %q: %w", s, err)
	}
	t := Target{Port: q.Get("port"), Tag: q.Get("tag"), Policy: q.Get("policy")}
	for k := range q {
		if k != "port" && k != "tag" && k != "policy" && k != "dc" {
			return Target{}, fmt.Errorf("target %q: parameter %q is unknown: use port, tag, policy or dc", s, k)
		}
	}
	if t.Policy != "" && !slices.Contains(registry.LBPolicies, t.Policy) {
		return Target{}, fmt.Errorf("target %q: policy %q is unknown: use %s",
			s, t.Policy, strings.Join(registry.LBPolicies, ", "))
	}
	if dc := q.Get("dc"); dc != "" {
		if t.DC, err = registry.ParseDC(dc); err != nil {
			return Target{}, fmt.Errorf("target %q: %w", s, err)
		}
	}
	if t.NS, t.Service, err = registry.ParseService(name); err != nil {
		return Target{}, fmt.Errorf("target %q: %w", s, err)
	}
	return t, nil
}
