package answer

import (
	"maps"
	"slices"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// A DNS-SD (RFC 6763) client first lists the port kinds, such as _http._tcp. It then lists the
// instances that have a port of one kind, and finally queries each instance's SRV and TXT records.
// The domain that it browses is a service's name or the whole zone.

// maxSDText bounds the TXT record of one instance, as RFC 6763 section 6.2 recommends.
const maxSDText = 1300

func (b *builder) addPTR(name string, ttl uint32, target string) {
	b.a.Records = append(b.a.Records, &dns.PTR{Hdr: header(name, dns.TypePTR, ttl), Ptr: target})
}

// browseKinds answers a query for _services._dns-sd._udp.<service> with one PTR record for each of
// the service's port kinds, such as _http._tcp.
func (b *builder) browseKinds(name string, v *catalog.ServiceView) {
	var kinds []string
	for _, i := range v.Instances {
		for k := range i.Instance.Endpoints {
			if e := &i.Instance.Endpoints[k]; e.Name != "" {
				kinds = append(kinds, "_"+e.Name+"._"+e.Protocol())
			}
		}
	}
	slices.Sort(kinds)
	for _, kind := range slices.Compact(kinds) {
		b.addPTR(name, b.ttl(v), kind+"."+v.Name+"."+v.NS+".svc"+b.suffix())
	}
}

// browsePort adds a PTR record for each serving instance that has the port.
func (b *builder) browsePort(name string, ttl uint32, v *catalog.ServiceView, chosen []*catalog.InstanceView, p dnsname.Name) {
	for _, i := range chosen {
		if i.Serving && hasPort(i, isPortOf(&i.Instance, p)) {
			b.addPTR(name, ttl, i.Instance.ID+"._"+p.Port+"._"+p.Proto+"."+v.Name+"."+v.NS+".svc"+b.suffix())
		}
	}
	b.limitList(v)
}

// answerZone answers DNS-SD queries for the whole zone. The answer is valid for one revision only.
func (b *builder) answerZone(name string, p dnsname.Name) {
	b.basis.pin(b.snap)
	switch p.Kind {
	case dnsname.Browse:
		if p.ID != "b" && p.ID != "lb" {
			b.a.Rcode = dns.RcodeNameError
			return
		}
		if !b.answerANY(name) && b.q.Type == dns.TypePTR {
			b.addPTR(name, b.z.cfg.TTL, b.suffix()[1:])
		}
	case dnsname.PortKinds:
		if !b.answerANY(name) && b.q.Type == dns.TypePTR && b.need(catalog.NamesTopic(b.dc)) {
			for _, k := range b.snap.PortKinds() {
				b.addPTR(name, b.z.cfg.TTL, "_"+k.Name+"._"+k.Proto+b.suffix())
			}
			b.a.Max = b.z.cfg.MaxSRV
		}
	case dnsname.ZonePort:
		b.browseZone(name, p)
	default:
		b.answerANY(name)
	}
}

// browseZone answers with up to MaxSRV instances, of any service, that have the requested port.
func (b *builder) browseZone(name string, p dnsname.Name) {
	kind := catalog.PortKind{Name: p.Port, Proto: p.Proto}
	// add adds the records of v and reports whether more are wanted.
	add := func(v *catalog.ServiceView) bool {
		b.noteRetained(v)
		if b.q.Type != dns.TypePTR || len(b.a.Records) >= b.z.cfg.MaxSRV {
			return false
		}
		b.browsePort(name, b.z.cfg.TTL, v, v.Instances, p)
		return true
	}
	exists := false
	if b.root.Partial() {
		var services []*catalog.ServiceView
		services, exists = b.offering(kind)
		for _, v := range services {
			add(v)
		}
	} else {
		for v := range b.snap.Offering(kind) {
			exists = true
			if !add(v) {
				break
			}
		}
	}
	if !exists {
		b.a.Rcode = dns.RcodeNameError
		return
	}
	b.answerANY(name)
	b.a.Max, b.a.Ordered, b.a.Capped = b.z.cfg.MaxSRV, false, false
}

// sdText returns metadata in DNS-SD format: exactly one TXT record, even if there are no pairs.
func sdText(name string, ttl uint32, meta map[string]string) *dns.TXT {
	rr := &dns.TXT{Hdr: header(name, dns.TypeTXT, ttl)}
	size := 0
	for _, k := range slices.Sorted(maps.Keys(meta)) {
		pair := k + "=" + meta[k]
		if len(pair) > maxTXTString || size+len(pair)+1 > maxSDText {
			// Too large for this record; available through a TXT query for the instance's name.
			continue
		}
		size += len(pair) + 1
		rr.Txt = append(rr.Txt, escapeTXT(pair))
	}
	if len(rr.Txt) == 0 {
		rr.Txt = []string{""}
	}
	return rr
}
