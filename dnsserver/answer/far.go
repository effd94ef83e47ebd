package answer

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
)

// consulDC is the name that Consul's clients use for a cluster that has none.
const consulDC = "dc1"

// scope is the data centre in which a builder looks names up.
type scope struct {
	snap  *catalog.Snapshot
	basis *Basis // notes what is read from snap
	dc    string // empty for the own data centre
	named bool   // the question named the data centre, so no service fails over
}

// newBuilder starts an answer in the own data centre.
func (z *Zone) newBuilder(snap *catalog.Snapshot, q Question, a *Answer) builder {
	return builder{z: z, root: snap, scope: scope{snap: snap, basis: &a.Basis}, q: q, a: a}
}

// suffix ends the names of the present scope.
func (b *builder) suffix() string {
	if b.dc == "" {
		return b.z.suffix
	}
	return "." + b.dc + ".dc" + b.z.suffix
}

// locate takes a name apart, and enters the data centre that it names: X.eu.dc, or in Consul's forms X.service.eu and X.node.eu.
func (b *builder) locate(name string) place {
	b.scope = scope{snap: b.root, basis: &b.a.Basis}
	rel := strings.TrimSuffix(name, b.z.suffix)
	rest, dc := cutLast(rel)
	switch _, before := cutLast(rest); {
	case rel == "dc":
		return place{kind: cut}
	case dc == "dc":
		rest, dc = cutLast(rest)
	case rest != "" && before != "service" && before != "node", cutOf(rel) != "":
		return b.z.locate(name)
	case !b.isDC(dc) && b.linksKnown(), rest == "" && b.isAlias(name):
		return b.z.locate(name)
	case rest == "" && !b.isDC(dc):
		// It may turn out to be a data centre, and NXDOMAIN would deny every name below it.
		return place{kind: branch}
	}
	if err := b.enter(dc); errors.Is(err, catalog.ErrUnknownDC) {
		return place{}
	} else if err != nil {
		return place{kind: unavailable}
	}
	b.named = true
	if rest == "" {
		return place{kind: branch}
	}
	switch p := b.z.locate(rest + b.z.suffix); p.kind {
	case cut:
		return place{kind: branch}
	case nsHost, version:
		return place{}
	default:
		return p
	}
}

// cutLast splits off a name's last label.
func cutLast(name string) (rest, label string) {
	i := strings.LastIndexByte(name, '.')
	return name[:max(i, 0)], name[i+1:]
}

// in is Snapshot.In with Consul's name for a cluster without one.
func in(s *catalog.Snapshot, dc string) (*catalog.Snapshot, error) {
	switch {
	case dc == "":
		return nil, catalog.ErrUnknownDC
	case dc == consulDC && s.DC() == "":
		return s, nil
	}
	return s.In(dc)
}

// isDC reports whether label names the own or a linked data centre.
func (b *builder) isDC(label string) bool {
	is := func(s *catalog.Snapshot) bool {
		_, linked := s.Link(label)
		return linked || label == cmp.Or(s.DC(), consulDC)
	}
	was := is(b.root)
	b.depend(func(s *catalog.Snapshot) bool { return is(s) == was })
	return was
}

// linksKnown reports whether the linked data centres are known, and notes the dependency.
func (b *builder) linksKnown() bool {
	known := b.root.LinksKnown()
	b.depend(func(s *catalog.Snapshot) bool { return s.LinksKnown() == known })
	return known
}

// isAlias reports whether name is a service's alias. An alias keeps its meaning when a data centre of the same name is linked.
func (b *builder) isAlias(name string) bool {
	alias := b.z.locate(name).alias
	return alias != "" && b.alias(alias) != nil
}

// enter moves from the own data centre's scope to that of dc.
func (b *builder) enter(dc string) error {
	snap, err := in(b.root, dc)
	if err != nil {
		b.depend(func(s *catalog.Snapshot) bool {
			_, now := in(s, dc)
			return errors.Is(err, catalog.ErrUnknownDC) && errors.Is(now, catalog.ErrUnknownDC)
		})
		return err
	}
	own, basis := snap == b.root, &Basis{pinned: -1}
	b.depend(func(s *catalog.Snapshot) bool {
		now, err := in(s, dc)
		return err == nil && (now == s) == own && basis.Holds(now)
	})
	b.scope = scope{snap: snap, basis: basis}
	if !own {
		b.dc, b.a.Far = dc, append(b.a.Far, dc)
	}
	return nil
}

// failover returns the service that answers for v, and enters its data centre. The own policy still shapes the answer. It returns nil
// if only a copy could answer and the copies have not been read yet: resolvers would keep an empty answer.
func (b *builder) failover(v *catalog.ServiceView, p place) *catalog.ServiceView {
	if len(v.Policy.Failover) == 0 || b.named || p.kind == instance || p.kind == portInstance {
		return v
	}
	b.linksKnown()
	for _, dc := range v.Policy.Failover {
		was := standingOf(b.root, dc, v)
		b.depend(func(s *catalog.Snapshot) bool { return standingOf(s, dc, v) == was })
	}
	route := b.root.Route(v.NS, v.Name, func(i *catalog.InstanceView) bool {
		_, found := choose([]*catalog.InstanceView{i}, p)
		return found && len(i.Instance.Endpoints) > 0
	})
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
	there := *site.Service
	there.Policy = v.Policy
	return &there
}

// standing is all that a route depends on in one data centre.
type standing struct {
	service       *catalog.ServiceView
	linked, stale bool
	heard         int64 // of a stale copy, in nanoseconds since 1970; 0 before the first copy is complete
}

func standingOf(s *catalog.Snapshot, dc string, v *catalog.ServiceView) standing {
	link, linked := s.Link(dc)
	if !linked {
		return standing{}
	}
	now := standing{linked: true, stale: link.Stale}
	if link.Stale && !link.Heard.IsZero() {
		now.heard = link.Heard.UnixNano()
	}
	if there, err := s.In(dc); err == nil {
		now.service = there.Service(v.NS, v.Name)
	}
	return now
}

// target makes a host name absolute. Where a far record names a service or node of the zone, it means the one in its own data centre.
func (b *builder) target(host string) string {
	host = strings.ToLower(dns.Fqdn(host))
	rel, inZone := strings.CutSuffix(host, b.z.suffix)
	if b.dc != "" && inZone && (slices.Contains([]string{"svc", "service", "node"}, cutOf(rel)) || b.isAlias(host)) {
		return rel + b.suffix()
	}
	return host
}
