package balance

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery"
)

// A Target selects the instances of a service.
type Target struct {
	NS, Service string
	// Port is the endpoint name. If empty, each instance's first TCP endpoint is used.
	Port string
	// Tag, if set, selects only instances with this tag.
	Tag string
	// Policy is one of discovery.LBPolicies. If set, it overrides the service's policy.
	Policy string
	// DC, if set, names the only data centre to use. Otherwise the local data centre is used first,
	// and then those in the service's failover policy.
	DC string
}

func (t Target) String() string {
	s := t.Service + "." + t.NS
	if t.Tag != "" {
		s = t.Tag + ".tag." + s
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
	if t.Policy != "" && !slices.Contains(discovery.LBPolicies, t.Policy) {
		return Target{}, fmt.Errorf("target %q: policy %q is unknown: use %s", s, t.Policy, strings.Join(discovery.LBPolicies, ", "))
	}
	if dc := q.Get("dc"); dc != "" {
		if t.DC, err = discovery.ParseDC(dc); err != nil {
			return Target{}, fmt.Errorf("target %q: %w", s, err)
		}
	}
	if t.NS, t.Service, err = discovery.ParseService(name); err != nil {
		return Target{}, fmt.Errorf("target %q: %w", s, err)
	}
	return t, nil
}

// parseHost parses a URL's host as a service's DNS name in zone, and reports whether it is one.
func parseHost(host, scheme, zone string) (t Target, ok bool) {
	host = strings.TrimSuffix(strings.ToLower(host), ".")
	host, ok = strings.CutSuffix(host, "."+strings.TrimSuffix(zone, "."))
	if rest, hasDC := strings.CutSuffix(host, ".dc"); hasDC {
		dot := strings.LastIndexByte(rest, '.')
		host, t.DC = rest[:max(dot, 0)], rest[dot+1:]
	}
	host, service := strings.CutSuffix(host, ".svc")
	if !ok || !service {
		return t, false
	}
	t.Port = scheme
	labels := strings.Split(host, ".")
	if len(labels) > 2 && strings.HasPrefix(labels[0], "_") && labels[1] == "_tcp" {
		t.Port, labels = labels[0][1:], labels[2:]
	}
	if len(labels) > 2 && labels[1] == "tag" {
		t.Tag, labels = labels[0], labels[2:]
	}
	var err error
	t.NS, t.Service, err = discovery.ParseService(strings.Join(labels, "."))
	return t, err == nil
}
