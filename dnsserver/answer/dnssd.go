package answer

import (
	"slices"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
)

// What DNS-SD (RFC 6763) asks: which kinds of port there are, who has one, and then SRV and TXT of each. The domain
// that is looked through is a service's name, or the zone.

// maxSDText bounds the TXT record of one instance, as RFC 6763 section 6.2 recommends.
const maxSDText = 1300

func (b *builder) pointer(name string, ttl uint32, target string) {
	b.a.Records = append(b.a.Records, &dns.PTR{Hdr: header(name, dns.TypePTR, ttl), Ptr: target})
}

// browseKinds answers _services._dns-sd._udp before a service's name.
func (b *builder) browseKinds(name string, v *catalog.ServiceView) {
	var kinds []string
	for _, i := range v.Instances {
		for k := range i.Instance.Endpoints {
			if e := &i.Instance.Endpoints[k]; e.Name != "" {
				kinds = append(kinds, "_"+e.Name+"._"+proto(e))
			}
		}
	}
	slices.Sort(kinds)
	for _, kind := range slices.Compact(kinds) {
		b.pointer(name, b.ttl(v), kind+"."+v.Name+"."+v.NS+".svc"+b.suffix())
	}
}

// browsePort answers who of the instances has the port.
func (b *builder) browsePort(name string, ttl uint32, v *catalog.ServiceView, chosen []*catalog.InstanceView, p place) {
	for _, i := range chosen {
		if i.Serving && hasPort(i, func(e *discovery.Endpoint) bool { return e.Name == p.port && proto(e) == p.proto }) {
			b.pointer(name, ttl, i.Instance.ID+"._"+p.port+"._"+p.proto+"."+v.Name+"."+v.NS+".svc"+b.suffix())
		}
	}
	b.limitList(v)
}

// ofZone answers what is asked of the zone as a whole. That shows the registry at one revision.
func (b *builder) ofZone(name string, p place) {
	b.basis.pin(b.snap)
	switch p.kind {
	case browse:
		if p.id != "b" && p.id != "lb" {
			b.a.Rcode = dns.RcodeNameError
			return
		}
		if !b.any(name) && b.q.Type == dns.TypePTR {
			b.pointer(name, b.z.cfg.TTL, b.suffix()[1:])
		}
	case portKinds:
		if !b.any(name) && b.q.Type == dns.TypePTR {
			for _, k := range b.snap.PortKinds() {
				b.pointer(name, b.z.cfg.TTL, "_"+k.Name+"._"+k.Proto+b.suffix())
			}
			b.a.Max = b.z.cfg.MaxSRV
		}
	case zonePort:
		b.browseZone(name, p)
	default:
		b.any(name)
	}
}

// browseZone answers instances of all services that have a port of the kind, no more than an answer holds.
func (b *builder) browseZone(name string, p place) {
	exists := false
	for v := range b.snap.Offering(catalog.PortKind{Name: p.port, Proto: p.proto}) {
		exists = true
		b.noteRetained(v)
		if b.q.Type != dns.TypePTR || len(b.a.Records) >= b.z.cfg.MaxSRV {
			break
		}
		b.browsePort(name, b.z.cfg.TTL, v, v.Instances, p)
	}
	if !exists {
		b.a.Rcode = dns.RcodeNameError
		return
	}
	b.any(name)
	b.a.Max, b.a.Ordered = b.z.cfg.MaxSRV, false
}

// sdText is an instance's metadata as DNS-SD wants it: all pairs in one record, which is there even if empty.
func sdText(name string, ttl uint32, meta map[string]string) *dns.TXT {
	keys := make([]string, 0, len(meta))
	for k := range meta {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	rr := &dns.TXT{Hdr: header(name, dns.TypeTXT, ttl)}
	size := 0
	for _, k := range keys {
		pair := k + "=" + meta[k]
		if len(pair) > maxTXTString || size+len(pair)+1 > maxSDText {
			continue // who needs all of it asks for the instance's own TXT records
		}
		size += len(pair) + 1
		rr.Txt = append(rr.Txt, escapeTXT(pair))
	}
	if len(rr.Txt) == 0 {
		rr.Txt = []string{""}
	}
	return rr
}
