package answer

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// maxTXTString is the longest character-string of a TXT record.
const maxTXTString = 255

// addSRV adds the SRV records that p selects of each serving instance.
func (b *builder) addSRV(name string, p dnsname.Name, v *catalog.ServiceView, instances []*catalog.InstanceView) {
	ttl := b.ttl(v)
	type offer struct {
		rr   *dns.SRV
		glue []dns.RR
	}
	var offers []offer
	for _, i := range instances {
		if !i.Serving {
			continue
		}
		own := b.instanceName(i.Instance.Ref())
		match := isPortOf(&i.Instance, p)
		var glue []dns.RR // shared by the instance's endpoints
		for k := range i.Instance.Endpoints {
			e := &i.Instance.Endpoints[k]
			if !match(e) {
				continue
			}
			rr := &dns.SRV{
				Hdr:      header(name, dns.TypeSRV, ttl),
				Priority: clamp16(i.Instance.PriorityOrDefault()), Weight: clamp16(i.Weight(e)),
				Port: clamp16(e.Port), Target: own,
			}
			if _, ok := e.IP(); !ok {
				rr.Target = b.target(e.Addr)
				offers = append(offers, offer{rr, nil})
				continue
			}
			ip, _ := e.IP()
			if i.Instance.Worker { // which has no name of its own
				own = b.addrName(ip)
				rr.Target = own
			}
			if glue == nil {
				glue = instanceAddrs(own, ttl, i)
			}
			offers = append(offers, offer{rr, glue})
		}
	}
	// Clients try records with lower priority values first. Sort those records to the front, so
	// that they are preferred when only some of the records are sent.
	slices.SortStableFunc(offers, func(x, y offer) int { return cmp.Compare(x.rr.Priority, y.rr.Priority) })
	seen := make(map[dns.SRV]bool, len(offers))
	for _, o := range offers {
		if seen[*o.rr] {
			continue // skip a duplicate: two endpoints have the same host name and port
		}
		seen[*o.rr] = true
		n := len(b.a.Records)
		if n > 0 && b.a.Records[n-1].(*dns.SRV).Priority != o.rr.Priority {
			b.a.Tiers = append(b.a.Tiers, n)
		}
		b.a.Records = append(b.a.Records, o.rr)
		b.a.Weights = append(b.a.Weights, uint32(o.rr.Weight))
		b.a.Glue = append(b.a.Glue, o.glue)
	}
	if len(b.a.Records) > 0 {
		b.a.Tiers = append(b.a.Tiers, len(b.a.Records))
	}
	scaleWeights(b.a.Records, b.a.Weights)
	b.limitList(v)
}

// limitList sets the maximum number of SRV or PTR records to return for a service.
func (b *builder) limitList(v *catalog.ServiceView) {
	if b.q.Whole {
		b.a.Max = cmp.Or(int(v.Policy.MaxAnswers), b.z.wholeSRV)
		b.a.Ordered = b.a.Max == 0 || b.a.Max >= len(b.a.Records)
		return
	}
	b.a.Max = cmp.Or(int(v.Policy.MaxAnswers), b.z.cfg.MaxSRV)
	b.a.Capped = v.Policy.MaxAnswers == 0 && b.z.wholeSRV == 0 && len(b.a.Records) > b.a.Max
}

// instanceName returns the DNS name of an instance.
func (b *builder) instanceName(r registry.Ref) string {
	return r.ID + "." + r.Svc + "." + r.NS + ".svc" + b.suffix()
}

// instanceAddrs returns an instance's A records followed by its AAAA records.
func instanceAddrs(name string, ttl uint32, i *catalog.InstanceView) []dns.RR {
	ips := addrsOf([]*catalog.InstanceView{i})
	rrs := make([]dns.RR, 0, len(ips))
	for _, ip := range ips {
		if ip.Is4() {
			rrs = append(rrs, address(name, dns.TypeA, ttl, ip))
		} else {
			rrs = append(rrs, address(name, dns.TypeAAAA, ttl, ip))
		}
	}
	return rrs
}

// addrsOf returns the distinct addresses of the instances, IPv4 first.
func addrsOf(views []*catalog.InstanceView) []netip.Addr {
	var ips []netip.Addr
	for _, i := range views {
		for k := range i.Instance.Endpoints {
			if ip, ok := i.Instance.Endpoints[k].IP(); ok {
				ips = append(ips, ip)
			}
		}
	}
	slices.SortFunc(ips, netip.Addr.Compare) // IPv4 sorts first
	return slices.Compact(ips)
}

// metadata returns one "key=value" TXT record for each entry of meta (RFC 1464), sorted by key. If
// the text is too long for one DNS character-string, it is split into several, which the client
// must join.
func metadata(name string, ttl uint32, meta map[string]string) []dns.RR {
	var rrs []dns.RR
	for _, k := range slices.Sorted(maps.Keys(meta)) {
		rrs = append(rrs, newTXT(header(name, dns.TypeTXT, ttl), k+"="+meta[k]))
	}
	return rrs
}

// newTXT returns a TXT record with s split into as many character-strings as necessary.
func newTXT(hdr dns.RR_Header, s string) *dns.TXT {
	rr := &dns.TXT{Hdr: hdr}
	for part := range slices.Chunk([]byte(s), maxTXTString) {
		rr.Txt = append(rr.Txt, escapeTXT(string(part)))
	}
	return rr
}

// escapeTXT escapes the backslashes in s, because package dns interprets escape sequences when it
// packs a TXT record.
func escapeTXT(s string) string { return strings.ReplaceAll(s, `\`, `\\`) }

func clamp16(v uint32) uint16 { return uint16(min(v, 0xffff)) }
