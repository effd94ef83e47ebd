package answer

import (
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// A Question is a DNS question of class IN.
type Question struct {
	// Name is absolute and in lower case. It is inside the zone, or [IsStored] reports true for it.
	// The caller replaces label bytes other than letters, digits and "-_+:=" with the placeholder
	// '?'. A name with a placeholder never exists.
	Name string
	Type uint16
	// Seed selects one of several host names when only one CNAME can be returned.
	Seed uint64
	// Whole requests all of a service's SRV and PTR records in a stable order, instead of a sample.
	// It is meant for TCP, where the whole list fits. With sampling, a client that tracks the list
	// would see instances appear and disappear.
	Whole bool
	// Stored holds the stored records: names that are not services. It may be nil.
	Stored *records.Table
}

// An Answer holds all records that a snapshot has for a question.
type Answer struct {
	// Rcode is NOERROR, NXDOMAIN or SERVFAIL. SERVFAIL means that a data centre has no usable
	// replica, that a filtered snapshot may hide the name, or that Missing is set.
	Rcode int
	// Missing is set if the snapshot is partial and does not know enough to answer.
	Missing *Missing
	// Chain holds the CNAMEs that lead to Records. They always come first in the message.
	Chain []dns.RR
	// Records is the complete record set. Max limits the size of the sample drawn from it; 0
	// selects all. Weights and Tiers are passed to [NewSampler].
	Records []dns.RR
	Max     int
	Weights []uint32
	Tiers   []int
	// Capped means that Max is the default limit on SRV or PTR records, and omits some that
	// Question.Whole would include.
	Capped bool
	// Ordered means that Records are returned in order, as many as fit, without sampling.
	Ordered bool
	// Glue is nil, or holds the additional records for each element of Records.
	Glue [][]dns.RR
	// Authority holds the SOA of a negative answer.
	Authority []dns.RR
	// Outside is an external name that would complete the answer: the last target of Chain, or the
	// question's name if it has no local records. The caller may forward a query for it.
	Outside string
	// Seeded means that a different Question.Seed might give a different answer.
	Seeded bool
	// Far lists the linked data centres whose replicas the answer was built from.
	Far []string
	// RetainedSince is zero unless the answer depends on instances retained from before a restore.
	// See catalog.ServiceView.RetainedSince.
	RetainedSince time.Time
	// UnheardSince is set only if the answer is empty and depends on a stale replica of another
	// data centre. With an up-to-date replica, the answer might have records. See
	// catalog.Route.UnheardSince.
	UnheardSince time.Time
	// Basis records the data that the answer depends on.
	Basis Basis
}

// Sampler returns a new Sampler for the answer's records.
func (a *Answer) Sampler() *Sampler {
	return NewSampler(len(a.Records), a.Max, a.Weights, a.Tiers)
}

// Build answers a question from a snapshot.
func (z *Zone) Build(snap *catalog.Snapshot, q Question) *Answer {
	b := z.newBuilder(snap, q, &Answer{Basis: Basis{pinned: -1}})
	b.build(q.Name)
	if len(b.a.Records) == 0 && !b.leftZone {
		soa := b.authority(b.last)
		soa.Hdr.Ttl, soa.Minttl = b.negativeTTL, b.negativeTTL
		b.a.Authority = []dns.RR{soa}
	}
	return b.finish()
}

type builder struct {
	z    *Zone
	root *catalog.Snapshot // the local data centre
	scope
	q Question
	a *Answer
	// leftZone is set when a CNAME points outside the zone, where the server is not authoritative.
	leftZone bool
	last     string // the most recent name looked up: the question or a CNAME target
	// negativeTTL is the TTL of a negative answer about last.
	negativeTTL uint32
}

func (b *builder) build(name string) {
	b.last, b.z, b.negativeTTL = name, b.z.closest(name), b.z.cfg.NegativeTTL
	if !b.z.Contains(name) && IsStored(b.table(), name) {
		b.answerStored(name)
		return
	}
	chain := len(b.a.Chain)
	b.fromRegistry(name)
	unanswered := func() bool { return len(b.a.Records) == 0 && len(b.a.Chain) == chain }
	cut, stored := dnsname.CutOf(strings.TrimSuffix(name, b.z.suffix)), false
	if unanswered() && cut == "" {
		stored = b.answerStoredInZone(b.z.origin, name)
	}
	if unanswered() && !stored && (cut == "" || cut == "dc") && name != b.z.origin {
		b.answerShortForm(name)
	}
}

func (b *builder) fromRegistry(name string) {
	p := b.parseName(name)
	switch p.Kind {
	case dnsname.Apex:
		b.answerApex()
	case dnsname.Cut:
		if !b.answerANY(name) && b.q.Type == dns.TypeSOA {
			b.a.Records = []dns.RR{b.z.soaFor(name, b.snap.Rev())}
			b.a.Basis.pin(b.snap)
		}
	case dnsname.NSHost:
		if !b.answerANY(name) {
			b.a.Records = b.z.nsAddrs(b.q.Type)
		}
	case dnsname.Version:
		if !b.answerANY(name) && b.q.Type == dns.TypeTXT {
			b.a.Records = []dns.RR{&dns.TXT{Hdr: header(name, dns.TypeTXT, b.z.cfg.TTL), Txt: []string{schemaVersion}}}
		}
	case dnsname.Node:
		b.answerNode(name, p.ID)
	case dnsname.ZonePort, dnsname.Browse, dnsname.PortKinds, dnsname.Branch:
		if p.Svc == "" && p.Alias == "" {
			b.answerZone(name, p)
			return
		}
		b.answerService(name, p)
	case dnsname.Unavailable:
		b.a.Rcode = dns.RcodeServerFailure
	case dnsname.Unknown:
		b.a.Rcode = dns.RcodeNameError
	default:
		b.answerService(name, p)
	}
}

// answerANY reports whether the query type is ANY, and if so sets the minimal answer of RFC 8482.
func (b *builder) answerANY(name string) bool {
	if b.q.Type != dns.TypeANY {
		return false
	}
	b.a.Records = []dns.RR{&dns.HINFO{Hdr: header(name, dns.TypeHINFO, b.z.cfg.TTL), Cpu: "RFC8482"}}
	return true
}

func (b *builder) answerApex() {
	switch b.q.Type {
	case dns.TypeANY:
		b.answerANY(b.z.origin)
	case dns.TypeSOA:
		b.a.Records = []dns.RR{b.z.SOA(b.snap.Rev())}
		b.a.Basis.pin(b.snap)
	case dns.TypeNS:
		b.a.Records = []dns.RR{&dns.NS{Hdr: header(b.z.origin, dns.TypeNS, b.z.cfg.TTL), Ns: b.z.nsName}}
		b.a.Glue = [][]dns.RR{append(b.z.nsAddrs(dns.TypeA), b.z.nsAddrs(dns.TypeAAAA)...)}
	}
}

// answerService answers a service's name or a name below it.
func (b *builder) answerService(name string, p dnsname.Name) {
	var v *catalog.ServiceView
	if p.Alias != "" {
		if v = b.lookupAlias(p.Alias); v == nil {
			p, v = b.lookupFilteredAlias(p)
		}
	} else {
		v = b.lookupService(p.NS, p.StoredService())
	}
	if v == nil {
		if p.Alias == "" { // any name may be an alias, but an alias outlasts its service's instances
			b.limitNegativeTTL(nil, 0)
		}
		if b.mayBeHidden(p) {
			b.a.Rcode = dns.RcodeServerFailure
			return
		}
		// A namespace that has services, or a parent domain of an alias, exists but has no records
		// (an empty non-terminal).
		if p.Single && b.hasNamespace(p.Svc) || p.Alias != "" && p.Kind == dnsname.Service && len(p.Filters) == 0 && b.hasAliasBelow(p.Alias) {
			b.answerANY(name)
			return
		}
		b.a.Rcode = dns.RcodeNameError
		return
	}
	p = withoutUnusedUDP(v, p)
	if v = b.failover(v, p); v == nil {
		b.a.Rcode = dns.RcodeServerFailure
		return
	}
	b.noteRetained(v)
	all := v.Instances
	if p.Consul {
		all = b.consulInstances(v)
	}
	b.limitNegativeTTL(v, len(all))
	chosen, found := selectInstances(all, p)
	chosen = b.withoutWarnings(chosen, p)
	serving := slices.ContainsFunc(chosen, func(i *catalog.InstanceView) bool { return i.Serving })
	external := v.Policy.ExternalName != "" && len(p.Filters) == 0
	switch {
	case !found && hasTagBelow(all, p):
		b.answerANY(name)
	case !found:
		b.a.Rcode = dns.RcodeNameError
	case !serving && !(external && p.Kind == dnsname.Service) &&
		v.Policy.EmptyAnswer == registry.EmptyAnswerNXDomain && (p.Kind == dnsname.Service || p.Kind == dnsname.Port):
		b.a.Rcode = dns.RcodeNameError
	case p.Consul:
		b.addressesForANY(name, func() { b.addInstances(name, p, v, chosen) })
	case b.answerANY(name):
	default:
		b.addRecords(name, p, v, chosen)
	}
}

// lookupFilteredAlias returns p.FilteredAlias and its service, or else p and nil.
func (b *builder) lookupFilteredAlias(p dnsname.Name) (dnsname.Name, *catalog.ServiceView) {
	if q, ok := p.FilteredAlias(); ok {
		if v := b.lookupAlias(q.Alias); v != nil {
			return q, v
		}
	}
	return p, nil
}

// addRecords adds the records of a name that exists.
func (b *builder) addRecords(name string, p dnsname.Name, v *catalog.ServiceView, chosen []*catalog.InstanceView) {
	switch p.Kind {
	case dnsname.Service, dnsname.Instance:
		b.addInstances(name, p, v, chosen)
	case dnsname.Port:
		switch b.q.Type {
		case dns.TypeSRV:
			b.addSRV(name, p, v, chosen)
		case dns.TypePTR:
			b.browsePort(name, b.ttl(v), v, chosen, p)
		}
	case dnsname.PortInstance:
		switch b.q.Type {
		case dns.TypeSRV:
			b.addSRV(name, p, v, chosen)
		case dns.TypeTXT:
			b.a.Records = []dns.RR{sdText(name, b.ttl(v), chosen[0].Instance.Meta)}
		}
	case dnsname.PortKinds:
		if b.q.Type == dns.TypePTR {
			b.browseKinds(name, v)
		}
	}
}

func (b *builder) addInstances(name string, p dnsname.Name, v *catalog.ServiceView, chosen []*catalog.InstanceView) {
	switch b.q.Type {
	case dns.TypeA, dns.TypeAAAA, dns.TypeCNAME:
		external := ""
		if p.Kind == dnsname.Service && len(p.Filters) == 0 {
			external = v.Policy.ExternalName
		}
		if p.Kind == dnsname.Instance {
			chosen = []*catalog.InstanceView{asTarget(chosen[0])}
		}
		b.addAddresses(name, p, v, chosen, external)
	case dns.TypeSRV:
		if p.Kind == dnsname.Service {
			b.addSRV(name, p, v, chosen)
		}
	case dns.TypeTXT:
		if p.Kind == dnsname.Instance && chosen[0].Serving {
			b.a.Records = metadata(name, b.ttl(v), chosen[0].Instance.Meta)
		}
	}
}

// selectInstances returns the instances that p refers to, whether or not they are healthy, and
// reports whether the name exists. A name still exists when all of its instances are unhealthy.
func selectInstances(all []*catalog.InstanceView, p dnsname.Name) (chosen []*catalog.InstanceView, found bool) {
	chosen = all
	if len(p.Filters) > 0 || p.Kind == dnsname.Instance || p.Kind == dnsname.PortInstance {
		chosen = nil
		for _, i := range all {
			if p.Matches(i) {
				chosen = append(chosen, i)
			}
		}
		if len(chosen) == 0 {
			return nil, false
		}
	}
	var has func(*catalog.InstanceView) bool
	switch p.Kind {
	case dnsname.Port, dnsname.PortInstance:
		if p.Port == "" {
			return nil, false
		}
		has = func(i *catalog.InstanceView) bool {
			return hasPort(i, isPortOf(&i.Instance, p))
		}
	case dnsname.Protocol:
		if p.Proto == "udp" && len(p.Filters) == 0 {
			// The name _udp always exists, because _services._dns-sd._udp exists below it.
			return chosen, true
		}
		has = func(i *catalog.InstanceView) bool {
			return hasPort(i, func(e *registry.Endpoint) bool { return e.Name != "" && e.Protocol() == p.Proto })
		}
	case dnsname.FilterBranch:
		has = func(i *catalog.InstanceView) bool {
			return p.ID == "tag" && len(i.Instance.Tags) > 0 || p.ID == "zone" && i.Instance.Locality.Zone != ""
		}
	case dnsname.Browse:
		return nil, false
	case dnsname.Branch, dnsname.PortKinds:
		return chosen, len(p.Filters) == 0
	default:
		return chosen, true
	}
	return chosen, slices.ContainsFunc(chosen, has)
}

func hasPort(i *catalog.InstanceView, match func(*registry.Endpoint) bool) bool {
	for k := range i.Instance.Endpoints {
		if match(&i.Instance.Endpoints[k]) {
			return true
		}
	}
	return false
}

// followCNAME adds a CNAME for name and, if the target is served locally, the target's records.
func (b *builder) followCNAME(name, target string, ttl uint32) {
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
	if len(b.a.Chain) >= MaxChain || slices.ContainsFunc(b.a.Chain, func(rr dns.RR) bool { return rr.Header().Name == target }) {
		b.leftZone = true // treat the target as external: return neither its records nor NXDOMAIN
		return
	}
	b.build(target)
}
