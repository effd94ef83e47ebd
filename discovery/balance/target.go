package balance

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery"
)

// Target says who is asked for.
type Target struct {
	NS, Service string
	// Port is the name of the endpoint; empty takes an instance's first.
	Port string
	// Tag leaves only instances that have it.
	Tag string
	// Policy is one of discovery.LBPolicies, and goes before the service's own.
	Policy string
	// DC names the only data centre to use. If empty, the own one is used, then those of the service's failover policy.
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

// ParseTarget reads a service's name with what is wanted of it: web, web.shop?port=http&tag=v2&policy=ring&dc=eu.
func ParseTarget(s string) (Target, error) {
	name, query, _ := strings.Cut(s, "?")
	q, err := url.ParseQuery(query)
	if err != nil {
		return Target{}, fmt.Errorf("target %q: %w", s, err)
	}
	t := Target{Port: q.Get("port"), Tag: q.Get("tag"), Policy: q.Get("policy")}
	for k := range q {
		if k != "port" && k != "tag" && k != "policy" && k != "dc" {
			return Target{}, fmt.Errorf("target %q: %q is unknown: use port, tag, policy or dc", s, k)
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

// fromHost reads a URL's host as DNS would; false if it is no service's name in the zone.
func fromHost(host, scheme, zone string) (t Target, ok bool) {
	host = strings.TrimSuffix(strings.ToLower(host), ".")
	host, ok = strings.CutSuffix(host, "."+strings.TrimSuffix(zone, "."))
	if rest, far := strings.CutSuffix(host, ".dc"); far {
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
