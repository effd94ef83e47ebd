package explain

import (
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/answer"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// This file reports where a service's traffic goes. It has no rules of its own: it calls the
// catalog's routing and the DNS server's answer builder on the service as the user may read it.

func hasEndpoints(v *catalog.InstanceView) bool { return len(v.Instance.Endpoints) > 0 }

// inDNS reports whether DNS lists an instance when it answers from the instance's data centre.
func inDNS(v *catalog.InstanceView) bool { return v != nil && v.Serving && hasEndpoints(v) }

func countInDNS(v *catalog.ServiceView) (n int) {
	for _, i := range v.Instances {
		if inDNS(i) {
			n++
		}
	}
	return n
}

func highestWeight(v *catalog.InstanceView) (w uint32) {
	for i := range v.Instance.Endpoints {
		w = max(w, v.Weight(&v.Instance.Endpoints[i]))
	}
	return w
}

// mayFailOver reports whether other data centres can affect which local instances are in DNS, or
// can replace them. It errs on the side of true.
func mayFailOver(v *catalog.ServiceView) bool {
	n := countInDNS(v)
	suspects := slices.ContainsFunc(v.Instances, func(i *catalog.InstanceView) bool { return i.Suspect })
	return len(v.Policy.Failover) > 0 && (n == 0 || suspects || v.Protected || v.Policy.FailoverBelow > 0 && n < len(v.Instances))
}

// getsTraffic reports whether a route sends any traffic to a local instance.
func getsTraffic(route *catalog.Route, id string) bool {
	return slices.ContainsFunc(append([]catalog.Site{route.Whole}, route.Split...), func(site catalog.Site) bool {
		return site.DC == "" && inDNS(site.Service.Instance(id))
	})
}

// withLinks returns snap with the replicas of other data centres. It returns false if the service
// depends on replicas that are unknown, or that the user may not read.
func (s *serviceBuilder) withLinks(snap *catalog.Snapshot) (*catalog.Snapshot, bool) {
	now := snap.Service(s.subject.NS, s.subject.Svc)
	if !mayFailOver(now) {
		return snap, true
	}
	if s.Catalog == nil || slices.ContainsFunc(now.Policy.Failover, func(dc string) bool { return !s.Readable(prefix(linkstate.Root(dc))) }) {
		return snap, false
	}
	return snap.WithLinksOf(s.Catalog.DC(), s.Catalog), true
}

// summariseTraffic adds the findings that say where the service's traffic goes. It returns the
// route, or nil if that cannot be known.
func (s *serviceBuilder) summariseTraffic(name string, local *catalog.Snapshot) *catalog.Route {
	now := local.Service(s.subject.NS, s.subject.Svc)
	healthy := 0
	for _, v := range now.Instances {
		if v.Status.Serving() && v.Status != registry.StatusSuspect {
			healthy++
		}
	}
	snap, known := s.withLinks(local)
	if !known {
		s.addFinding(nil, "service.healthy", "service", name, "healthy", healthy, "instances", len(now.Instances))
		if s.Catalog == nil {
			s.addFinding(nil, "service.failover_unknown", "dcs", now.Policy.Failover)
		} else {
			s.addFinding(nil, "service.failover_hidden", "dcs", now.Policy.Failover, "prefix", linkstate.Prefix)
		}
		return nil
	}
	route := snap.Route(now.NS, now.Name, hasEndpoints)
	site := route.Whole
	if site.DC == "" {
		s.addFinding(nil, "service.serving",
			"service", name, "serving", countInDNS(site.Service), "instances", len(site.Service.Instances))
	} else {
		s.addFinding(nil, "service.failed_over", "service", name, "dc", site.DC, "serving", countInDNS(site.Service))
		s.addFinding(nil, "service.healthy", "service", name, "healthy", healthy, "instances", len(now.Instances))
	}
	if site.DC != "" && !route.StaleSince.IsZero() {
		s.addFinding(nil, "service.replica_stale", "dc", site.DC, "time", route.StaleSince)
	}
	if countInDNS(site.Service) == 0 {
		s.summariseFailover(snap, now.Policy.Failover)
	}
	return &route
}

// hasKept reports whether the service has expired instances that may still get traffic.
func (s *serviceBuilder) hasKept() bool {
	return s.Catalog != nil && s.Catalog.Kept(catalog.ServiceName{NS: s.subject.NS, Name: s.subject.Svc}) != nil
}

// summariseSuspects says why each suspect gets traffic from this member now, or gets none.
func (s *serviceBuilder) summariseSuspects(snap *catalog.Snapshot, route *catalog.Route) {
	if s.Catalog == nil || route.Whole.DC != "" {
		return
	}
	suspects := snap.Suspects(catalog.ServiceName{NS: s.subject.NS, Name: s.subject.Svc})
	suspects = slices.DeleteFunc(suspects, func(one catalog.Suspect) bool {
		return !s.concerns(one.Instance.Instance.ID)
	})

	probed := false
	for _, one := range suspects[:min(len(suspects), s.Limit)] {
		s.addFinding(nil, "suspect."+one.Reason, "instance", one.Instance.Instance.ID)
		probed = probed || (one.Reason != "not_needed" && one.Reason != "other_priority")
	}
	if probed {
		s.addFinding(nil, "service.probes_differ")
	}
}

// summariseFailover says why each data centre in the failover list does not take the traffic.
func (s *serviceBuilder) summariseFailover(snap *catalog.Snapshot, dcs []string) {
	for _, dc := range dcs {
		link, _ := snap.Link(dc)
		switch _, err := snap.In(dc); {
		case dc == snap.DC():
		case err != nil:
			s.addFinding(nil, "service.failover_unusable", "dc", dc, "error", err)
		case link.Stale:
			s.addFinding(nil, "service.failover_unheard", "dc", dc, "time", link.Heard)
		default:
			s.addFinding(nil, "service.failover_empty", "dc", dc)
		}
	}
}

// summariseDNS adds findings for the ways in which DNS answers are more than a list of the
// instances that get traffic.
func (s *serviceBuilder) summariseDNS(name string, local *catalog.Snapshot, route *catalog.Route) {
	zone, err := answer.NewZone(answer.Config{Zone: s.Zone})
	if err != nil {
		return // the DNS server does not start with this zone either
	}
	snap, _ := s.withLinks(local)
	ask := func(rrtype uint16) *answer.Answer {
		return zone.Build(snap, answer.Question{Name: s.subject.Svc + "." + s.subject.NS + ".svc." + zone.Origin(), Type: rrtype})
	}
	cname, addresses := ask(dns.TypeCNAME), 0
	switch {
	case cname.Rcode == dns.RcodeServerFailure:
		s.addFinding(nil, "service.dns_failing", "service", name)
	case cname.Rcode == dns.RcodeNameError:
		s.addFinding(nil, "service.dns_nxdomain", "service", name)
	case cname.Seeded:
		s.addFinding(nil, "service.dns_cnames", "service", name)
	case len(cname.Records) > 0:
		s.addFinding(nil, "service.dns_cname", "service", name, "target", dns.Field(cname.Records[0], 1))
	default:
		for _, rrtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
			a := ask(rrtype)
			addresses += len(a.Records)
			if len(a.Records) > a.Max {
				s.addFinding(nil, "service.dns_sample", "type", dns.TypeToString[rrtype], "max", a.Max, "addresses", len(a.Records))
			}
		}
	}
	if route.Whole.DC == "" {
		s.summariseOddInstances(route.Whole.Service, addresses > 0)
	}
	s.summariseAliases(local.Service(s.subject.NS, s.subject.Svc), zone.Origin(), addresses+len(cname.Records) == 0)
}

// summariseOddInstances reports the healthy instances that clients may nevertheless not use. The
// argument byAddress says whether DNS answers with addresses rather than with a CNAME.
func (s *serviceBuilder) summariseOddInstances(now *catalog.ServiceView, byAddress bool) {
	var standbys, noEndpoints, named, weightless []string
	hasIP := func(e registry.Endpoint) bool {
		_, ok := e.IP()
		return ok
	}
	for _, v := range now.Instances {
		switch id := v.Instance.ID; {
		case !s.concerns(id):
		case !v.Serving && v.Status.Serving() && v.Status != registry.StatusSuspect:
			standbys = append(standbys, id)
		case !v.Serving:
		case !hasEndpoints(v):
			noEndpoints = append(noEndpoints, id)
		case byAddress && !slices.ContainsFunc(v.Instance.Endpoints, hasIP):
			named = append(named, id)
		case highestWeight(v) == 0:
			weightless = append(weightless, id)
		}
	}
	add := func(kind string, ids []string) {
		if len(ids) > 0 {
			s.addFinding(nil, kind, "instances", ids)
		}
	}
	add("service.standbys", standbys)
	add("service.no_endpoints", noEndpoints)
	add("service.srv_only", named)
	add("service.weightless", weightless)
}

// summariseAliases reports the aliases that DNS does not answer from the service. The argument
// empty says whether the service has no records.
func (s *serviceBuilder) summariseAliases(now *catalog.ServiceView, origin string, empty bool) {
	for _, alias := range now.Policy.Aliases {
		if s.Catalog != nil {
			holder, _ := s.Catalog.AliasHolder(alias)
			if holder != nil && (holder.NS != now.NS || holder.Name != now.Name) {
				if s.Readable(interval.Point([]byte(registry.ServiceKey(holder.NS, holder.Name)))) {
					s.addFinding(nil, "service.alias_taken", "alias", alias, "holder", hostrecord.ServiceName(holder.NS, holder.Name))
				}
				continue
			}
		}
		labels := dns.SplitDomainName(alias + "." + origin)
		slices.Reverse(labels)
		key := records.Prefix + strings.Join(labels, "/")
		if below := prefix(key + "/"); empty && (s.get(s.At, key) != nil || s.Readable(below) && s.At.Count(below) > 0) {
			s.addFinding(nil, "service.alias_stored", "alias", alias, "key", key)
		}
	}
}

// noteTraffic adds notes to e about the instances that a revision added to DNS or removed from it.
func (s *serviceBuilder) noteTraffic(e *Event, before, after *catalog.ServiceView) {
	// The history does not show whether the replicas of other data centres were usable at the time.
	// While they could have displaced the local instances, say only what happened locally.
	displaceable := mayFailOver(after) && countInDNS(after) > 0
	kindIn := "note.dns_in"
	if displaceable {
		kindIn = "note.local_in"
	}
	out, in := s.inDNSOnlyIn(before, after), s.inDNSOnlyIn(after, before)
	if len(out) > 0 {
		e.note("note.dns_out", "instances", out)
	}
	if len(in) > 0 {
		e.note(kindIn, "instances", in)
	}
	if after.Protected && !before.Protected && !displaceable {
		e.note("note.protected")
	}
	if mayFailOver(after) && (len(in)+len(out) > 0 || !mayFailOver(before)) {
		e.note("note.failover", "dcs", after.Policy.Failover)
	}
}

func (s *serviceBuilder) inDNSOnlyIn(a, b *catalog.ServiceView) (ids []string) {
	for _, v := range a.Instances {
		if inDNS(v) && s.concerns(v.Instance.ID) && !inDNS(b.Instance(v.Instance.ID)) {
			ids = append(ids, v.Instance.ID)
		}
	}
	return ids
}
