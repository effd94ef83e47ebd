package answer

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// scope is the data centre in which a builder looks names up.
type scope struct {
	snap  *catalog.Snapshot
	basis *Basis // records which data in snap the answer depends on
	dc    string // empty for the local data centre
	named bool   // the question named a data centre explicitly, so failover is disabled
}

// newBuilder returns a builder whose scope is the local data centre.
func (z *Zone) newBuilder(snap *catalog.Snapshot, q Question, a *Answer) builder {
	return builder{z: z, root: snap, snap: snap, basis: &a.Basis, q: q, a: a}
}

// suffix returns the suffix of names in the current scope.
func (b *builder) suffix() string {
	if b.dc == "" {
		return b.z.suffix
	}
	return "." + b.dc + ".dc" + b.z.suffix
}

// parseName parses name. If the name includes a data centre, as in X.eu.dc, X.service.eu or
// X.node.eu, it changes the builder's scope to that data centre.
func (b *builder) parseName(name string) dnsname.Name {
	b.scope = scope{snap: b.root, basis: &b.a.Basis}
	rel := strings.TrimSuffix(name, b.z.suffix)
	rest, dc, certain := dnsname.CutDC(rel)
	switch {
	case rel == "dc":
		return dnsname.Name{Kind: dnsname.Cut}
	case certain:
	case dc == "":
		return b.z.parseName(name)
	case !b.isDC(dc) && b.linksKnown(), rest == "" && (b.isAlias(name) || !b.isDC(dc) && b.filtered()):
		return b.z.parseName(name)
	case rest == "" && !b.isDC(dc):
		// The linked data centres are not known yet, so the label may name one of them. Do not
		// return NXDOMAIN, which would tell resolvers that no name exists below the label.
		return dnsname.Name{Kind: dnsname.Branch}
	}
	if err := b.enter(dc); errors.Is(err, catalog.ErrUnknownDC) {
		return dnsname.Name{}
	} else if err != nil {
		return dnsname.Name{Kind: dnsname.Unavailable}
	}
	b.named = true
	if rest == "" {
		return dnsname.Name{Kind: dnsname.Branch}
	}
	switch p := dnsname.Parse(rest); p.Kind {
	case dnsname.Cut:
		return dnsname.Name{Kind: dnsname.Branch}
	case dnsname.NSHost, dnsname.Version:
		return dnsname.Name{}
	default:
		return p
	}
}

// isDC reports whether label names the local or a linked data centre.
func (b *builder) isDC(label string) bool {
	is := func(s *catalog.Snapshot) bool {
		_, linked := s.Link(label)
		return linked || label == cmp.Or(s.DC(), dnsname.ConsulDC)
	}
	result := is(b.root)
	b.depend(func(s *catalog.Snapshot) bool { return is(s) == result })
	return result
}

// linksKnown reports whether the list of linked data centres has been loaded, and records that the
// answer depends on the result.
func (b *builder) linksKnown() bool {
	known := b.root.LinksKnown()
	b.depend(func(s *catalog.Snapshot) bool { return s.LinksKnown() == known })
	return known
}

// isAlias reports whether name is a service's alias. Aliases take precedence over data centres.
func (b *builder) isAlias(name string) bool {
	alias := b.z.parseName(name).Alias
	if alias == "" {
		return false
	}
	_, ok := b.aliasTarget(alias)
	return ok
}

// enter changes the scope from the local data centre to dc.
func (b *builder) enter(dc string) error {
	snap, err := dnsname.SnapshotIn(b.root, dc)
	if err != nil {
		b.depend(func(s *catalog.Snapshot) bool {
			_, now := dnsname.SnapshotIn(s, dc)
			return errors.Is(err, catalog.ErrUnknownDC) && errors.Is(now, catalog.ErrUnknownDC)
		})
		return err
	}
	local, basis := snap == b.root, &Basis{pinned: -1}
	b.depend(func(s *catalog.Snapshot) bool {
		now, err := dnsname.SnapshotIn(s, dc)
		return err == nil && (now == s) == local && basis.Holds(now)
	})
	b.scope = scope{snap: snap, basis: basis}
	if !local {
		b.dc, b.a.Far = dc, append(b.a.Far, dc)
	}
	return nil
}

// failover selects v's instances and applies its failover policy. It returns the service in the chosen data centre and
// changes the builder's scope to that data centre. The returned service keeps the policy of the
// local service.
//
// If the choice depends on replicas that are not loaded yet, failover returns nil. The query must
// then fail instead of returning an empty answer, which resolvers would cache.
func (b *builder) failover(v *catalog.ServiceView, p dnsname.Name) *catalog.ServiceView {
	matches := func(i *catalog.InstanceView) bool {
		_, found := selectInstances([]*catalog.InstanceView{i}, p)
		return found && !b.leavesOut(i, p)
	}
	if len(v.Policy.Failover) == 0 || b.named || p.Kind == dnsname.Instance || p.Kind == dnsname.PortInstance || servesWithoutPort(v, p) {
		return v.Select(matches)
	}
	b.linksKnown()
	for _, dc := range v.Policy.Failover {
		input := routeInputOf(b.root, dc, v)
		b.depend(func(s *catalog.Snapshot) bool { return routeInputOf(s, dc, v) == input })
	}
	route := b.root.Route(v.NS, v.Name, func(i *catalog.InstanceView) bool { return matches(i) && len(i.Instance.Endpoints) > 0 })
	if v.Policy.ExternalName == "" {
		if route.Err != nil {
			return nil
		}
		b.a.UnheardSince = route.UnheardSince
	}
	site := route.Whole
	if site.DC == "" || b.enter(site.DC) != nil {
		return site.Service
	}
	remote := *site.Service
	remote.Policy = v.Policy
	return &remote
}

// A routeInput holds the state of one data centre that affects where a service fails over to.
type routeInput struct {
	service       *catalog.ServiceView
	linked, stale bool
	// heard is when a stale replica was last current, in Unix nanoseconds. It is 0 if the replica
	// is current or has never been synced.
	heard int64
}

func routeInputOf(s *catalog.Snapshot, dc string, v *catalog.ServiceView) routeInput {
	link, linked := s.Link(dc)
	if !linked {
		return routeInput{}
	}
	now := routeInput{linked: true, stale: link.Stale}
	if link.Stale && !link.Heard.IsZero() {
		now.heard = link.Heard.UnixNano()
	}
	if remote, err := s.In(dc); err == nil {
		now.service = remote.Lookup(v.NS, v.Name)
	}
	return now
}

// target returns host as an absolute name. If host comes from another data centre and names a
// service or node in the zone, target adds that data centre to the name.
func (b *builder) target(host string) string {
	host = strings.ToLower(dns.Fqdn(host))
	rel, inZone := strings.CutSuffix(host, b.z.suffix)
	if b.dc != "" && inZone && (slices.Contains([]string{"svc", "service", "node"}, dnsname.CutOf(rel)) || b.isAlias(host)) {
		return rel + b.suffix()
	}
	return host
}
