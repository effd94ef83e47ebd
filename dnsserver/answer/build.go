package answer

import (
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/records"
)

// Question is what is asked. The class is IN.
type Question struct {
	// Name is absolute, in lower case, and inside the zone or stored. Bytes of labels that aren't
	// letters, digits, '-' or '_' stand as any byte that isn't, such as '?': no such
	// name exists.
	Name string
	Type uint16
	// Seed chooses among several host names where only one CNAME can be answered.
	Seed uint64
	// Whole asks for all of a service's SRV and PTR records in an order that stays, as there is room for over TCP: who
	// keeps a list by them would else see instances come and go with each sample.
	Whole bool
	// Stored has the names that aren't services, nil for none.
	Stored *records.Table
}

// Answer is all that a snapshot holds for a question.
type Answer struct {
	// Rcode is dns.RcodeSuccess, dns.RcodeNameError or, for a data centre without a usable copy, dns.RcodeServerFailure.
	Rcode int
	// Chain is the CNAMEs that lead to Records; they stay first.
	Chain []dns.RR
	// Records is the whole set asked for. Max bounds the sample drawn from it, 0 takes
	// all; Weights (nil: equal) and Tiers are the Sampler's.
	Records []dns.RR
	Max     int
	Weights []uint32
	Tiers   []int
	// Ordered says that Records are answered as they stand, as many as fit.
	Ordered bool
	// Glue is nil or holds, for each of Records, the records helpful beside it.
	Glue [][]dns.RR
	// Authority is the SOA where there is no answer.
	Authority []dns.RR
	// Outside is a name that isn't ours and would complete the answer: the last target of Chain, or the
	// question's own, where an address is denied because nobody registered it. Who may, asks another resolver.
	Outside string
	// Seeded says that another seed might give another answer.
	Seeded bool
	// Far lists the linked data centres whose copies the answer was made from.
	Far []string
	// RetainedSince is zero unless the answer depends on instances of an earlier history: see
	// catalog.ServiceView.RetainedSince.
	RetainedSince time.Time
	// UnheardSince is zero unless the answer is empty and a stale copy of another data centre might
	// have instances: see catalog.Route.UnheardSince.
	UnheardSince time.Time
	// Basis is what the answer was made from.
	Basis Basis
}

// Sampler draws from the answer's records.
func (a *Answer) Sampler() *Sampler {
	return NewSampler(len(a.Records), a.Max, a.Weights, a.Tiers)
}

// Build answers a question from a snapshot.
func (z *Zone) Build(snap *catalog.Snapshot, q Question) *Answer {
	b := z.newBuilder(snap, q, &Answer{Basis: Basis{pinned: -1}})
	return b.answer()
}

func (b *builder) answer() *Answer {
	b.build(b.q.Name)
	if len(b.a.Records) == 0 && !b.leftZone {
		b.a.Authority = []dns.RR{b.authority(b.last)}
	}
	return b.a
}

type builder struct {
	z    *Zone
	root *catalog.Snapshot // the own data centre
	scope
	q Question
	a *Answer
	// leftZone is set when a CNAME points outside: what lies there isn't ours to deny.
	leftZone bool
	last     string // the name looked up last: the question's, or a CNAME's target
}

func (b *builder) build(name string) {
	b.last = name
	if !b.z.Contains(name) && IsStored(b.table(), name) {
		b.elsewhere(name)
		return
	}
	chain := len(b.a.Chain)
	b.fromRegistry(name)
	if len(b.a.Records) == 0 && len(b.a.Chain) == chain && cutOf(strings.TrimSuffix(name, b.z.suffix)) == "" {
		b.inZone(b.z.origin, name)
	}
}

func (b *builder) fromRegistry(name string) {
	p := b.locate(name)
	switch p.kind {
	case apex:
		b.apex()
	case cut:
		if !b.any(name) && b.q.Type == dns.TypeSOA {
			b.a.Records = []dns.RR{b.z.soaFor(name, b.snap.Rev())}
			b.a.Basis.pin(b.snap)
		}
	case nsHost:
		if !b.any(name) {
			b.a.Records = b.z.nsAddrs(b.q.Type)
		}
	case version:
		if !b.any(name) && b.q.Type == dns.TypeTXT {
			b.a.Records = []dns.RR{&dns.TXT{Hdr: header(name, dns.TypeTXT, b.z.cfg.TTL), Txt: []string{schemaVersion}}}
		}
	case node:
		b.nodeAddrs(name, p.id)
	case zonePort, browse, portKinds, branch:
		if p.svc == "" && p.alias == "" {
			b.ofZone(name, p)
			return
		}
		b.ofService(name, p)
	case unavailable:
		b.a.Rcode = dns.RcodeServerFailure
	case unknown:
		b.a.Rcode = dns.RcodeNameError
	default:
		b.ofService(name, p)
	}
}

// any answers the type ANY of a name that exists by as little as may be said (RFC 8482)
// and reports whether it was asked for.
func (b *builder) any(name string) bool {
	if b.q.Type != dns.TypeANY {
		return false
	}
	b.a.Records = []dns.RR{&dns.HINFO{Hdr: header(name, dns.TypeHINFO, b.z.cfg.TTL), Cpu: "RFC8482"}}
	return true
}

func (b *builder) apex() {
	switch b.q.Type {
	case dns.TypeANY:
		b.any(b.z.origin)
	case dns.TypeSOA:
		b.a.Records = []dns.RR{b.z.SOA(b.snap.Rev())}
		b.a.Basis.pin(b.snap)
	case dns.TypeNS:
		ns := b.z.ns()
		b.a.Records, b.a.Glue = ns.Records, ns.Glue
	}
}

// ofService answers for a service's name and for all that stands before one.
func (b *builder) ofService(name string, p place) {
	var v *catalog.ServiceView
	if p.alias != "" {
		v = b.alias(p.alias)
	} else {
		v = b.view(p.ns, p.svc)
	}
	if v == nil {
		// A namespace with services, or a name above an alias, has names below it.
		if p.single && b.namespace(p.svc) || p.alias != "" && p.kind == service && len(p.filters) == 0 && b.aliasBelow(p.alias) {
			b.any(name)
			return
		}
		b.a.Rcode = dns.RcodeNameError
		return
	}
	if v = b.failover(v, p); v == nil {
		b.a.Rcode = dns.RcodeServerFailure
		return
	}
	b.noteRetained(v)
	chosen, found := choose(v.Instances, p)
	serving := slices.ContainsFunc(chosen, func(i *catalog.InstanceView) bool { return i.Serving })
	external := v.Policy.ExternalName != "" && len(p.filters) == 0
	switch {
	case !found:
		b.a.Rcode = dns.RcodeNameError
	case !serving && !(external && p.kind == service) && v.Policy.EmptyAnswer == discovery.EmptyAnswerNXDomain && (p.kind == service || p.kind == port):
		b.a.Rcode = dns.RcodeNameError
	case b.any(name):
	default:
		b.records(name, p, v, chosen)
	}
}

// records answers for a name that exists.
func (b *builder) records(name string, p place, v *catalog.ServiceView, chosen []*catalog.InstanceView) {
	match := func(e *discovery.Endpoint) bool { return e.Name == p.port && proto(e) == p.proto }
	switch p.kind {
	case service, instance:
		b.instances(name, p, v, chosen)
	case port:
		switch b.q.Type {
		case dns.TypeSRV:
			b.srv(name, v, chosen, match)
		case dns.TypePTR:
			b.browsePort(name, b.ttl(v), v, chosen, p)
		}
	case portInstance:
		switch b.q.Type {
		case dns.TypeSRV:
			b.srv(name, v, chosen, match)
		case dns.TypeTXT:
			b.a.Records = []dns.RR{sdText(name, b.ttl(v), chosen[0].Instance.Meta)}
		}
	case portKinds:
		if b.q.Type == dns.TypePTR {
			b.browseKinds(name, v)
		}
	}
}

func (b *builder) instances(name string, p place, v *catalog.ServiceView, chosen []*catalog.InstanceView) {
	switch b.q.Type {
	case dns.TypeA, dns.TypeAAAA, dns.TypeCNAME:
		external := ""
		if p.kind == service && len(p.filters) == 0 {
			external = v.Policy.ExternalName
		}
		b.addresses(name, v, chosen, external)
	case dns.TypeSRV:
		if p.kind == service {
			b.srv(name, v, chosen, func(*discovery.Endpoint) bool { return true })
		}
	case dns.TypeTXT:
		if p.kind == instance && chosen[0].Serving {
			b.a.Records = metadata(name, b.ttl(v), chosen[0].Instance.Meta)
		}
	}
}

// choose takes the instances that a name means, serving or not, and reports whether the name exists: a name doesn't
// vanish because what it means is ill.
func choose(all []*catalog.InstanceView, p place) (chosen []*catalog.InstanceView, found bool) {
	chosen = all
	if len(p.filters) > 0 || p.kind == instance || p.kind == portInstance {
		chosen = nil
		for _, i := range all {
			if passes(i, p) {
				chosen = append(chosen, i)
			}
		}
		if len(chosen) == 0 {
			return nil, false
		}
	}
	var has func(*catalog.InstanceView) bool
	switch p.kind {
	case port, portInstance:
		if p.port == "" {
			return nil, false
		}
		has = func(i *catalog.InstanceView) bool {
			return hasPort(i, func(e *discovery.Endpoint) bool { return e.Name == p.port && proto(e) == p.proto })
		}
	case protocol:
		if p.proto == "udp" && len(p.filters) == 0 {
			return chosen, true // _services._dns-sd lies below it
		}
		has = func(i *catalog.InstanceView) bool {
			return hasPort(i, func(e *discovery.Endpoint) bool { return e.Name != "" && proto(e) == p.proto })
		}
	case filterBranch:
		has = func(i *catalog.InstanceView) bool {
			return p.id == "tag" && len(i.Instance.Tags) > 0 || p.id == "zone" && i.Instance.Locality.Zone != ""
		}
	case browse:
		return nil, false
	case branch, portKinds:
		return chosen, len(p.filters) == 0
	default:
		return chosen, true
	}
	return chosen, slices.ContainsFunc(chosen, has)
}

func passes(i *catalog.InstanceView, p place) bool {
	if p.id != "" && p.kind != filterBranch && i.Instance.ID != p.id {
		return false
	}
	for _, f := range p.filters {
		is := func(value string) bool { return strings.EqualFold(value, f.value) }
		if strings.Contains(f.value, "?") || f.by == "zone" && !is(i.Instance.Locality.Zone) || f.by == "tag" && !slices.ContainsFunc(i.Instance.Tags, is) {
			return false
		}
	}
	return true
}

func hasPort(i *catalog.InstanceView, match func(*discovery.Endpoint) bool) bool {
	for k := range i.Instance.Endpoints {
		if match(&i.Instance.Endpoints[k]) {
			return true
		}
	}
	return false
}

func proto(e *discovery.Endpoint) string {
	if e.Proto == "" {
		return discovery.DefaultProto
	}
	return e.Proto
}

// nodeAddrs answers a node's addresses: those of all that runs there, well or not.
func (b *builder) nodeAddrs(name, id string) {
	views := b.node(id)
	if len(views) == 0 {
		b.a.Rcode = dns.RcodeNameError
		return
	}
	if b.any(name) {
		return
	}
	for _, ip := range addrsOf(views) {
		if rr := address(name, b.q.Type, b.z.cfg.TTL, ip); rr != nil {
			b.a.Records = append(b.a.Records, rr)
		}
	}
	b.a.Max = b.z.cfg.MaxAnswers
}

func (b *builder) ttl(v *catalog.ServiceView) uint32 {
	if v.Policy.DNSTTL != 0 {
		return v.Policy.DNSTTL
	}
	return b.z.cfg.TTL
}

// follow answers a name's CNAME and, inside the zone, what its target holds.
func (b *builder) follow(name, target string, ttl uint32) {
	target = b.target(target)
	rr := &dns.CNAME{Hdr: header(name, dns.TypeCNAME, ttl), Target: target}
	if b.q.Type == dns.TypeCNAME {
		b.a.Records = []dns.RR{rr}
		return
	}
	b.a.Chain = append(b.a.Chain, rr)
	if !b.z.Contains(target) && !IsStored(b.table(), target) {
		b.leftZone, b.a.Outside = true, target
		return
	}
	if len(b.a.Chain) >= MaxChain {
		b.leftZone = true // as if: the rest is neither given nor denied
		return
	}
	for _, rr := range b.a.Chain {
		if rr.Header().Name == target {
			b.leftZone = true
			return
		}
	}
	b.build(target)
}
