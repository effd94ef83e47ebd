package answer

import (
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// answerShortForm answers the names that Consul has directly below the zone or a data centre:
// _web._TAG and HEX.addr. Aliases, DNS-SD and stored records share that part of the zone, so the
// caller tries them first. answerShortForm leaves their negative answer in place unless it finds
// the name.
func (b *builder) answerShortForm(name string) {
	labels := strings.Split(strings.TrimSuffix(name, b.z.suffix), ".")
	n := 1 // the number of labels before the data centre
	if len(labels) > 1 && (labels[1] == "addr" || strings.HasPrefix(labels[1], "_")) {
		n = 2
	}
	form, dc := labels[:n], labels[n:]
	isAddr := form[n-1] == "addr"
	if !isAddr && !strings.HasPrefix(form[0], "_") || slices.Contains(form, "") {
		return
	}
	b.scope = scope{snap: b.root, basis: &b.a.Basis}
	if len(dc) > 2 || len(dc) == 2 && dc[1] != "dc" || len(dc) > 0 && !b.isDC(dc[0]) {
		return
	}
	switch {
	case n == 1:
		// These are empty non-terminals. Other tags get NXDOMAIN, as in Consul: only a scan of the
		// whole registry could show whether a service has them.
		isProto := form[0] == "_tcp" || form[0] == "_udp"
		if isAddr || isProto && b.a.Rcode == dns.RcodeNameError {
			b.a.Rcode = dns.RcodeSuccess
			b.answerANY(name)
		}
	case isAddr:
		b.answerAddr(name, form[0])
	default:
		if len(dc) > 0 {
			if b.enter(dc[0]) != nil {
				b.a.Rcode = dns.RcodeServerFailure
				return
			}
			b.named = true
		}
		before := b.a.Rcode
		b.a.Rcode = dns.RcodeSuccess
		b.answerService(name, dnsname.ParseConsul(form))
		if b.a.Rcode == dns.RcodeNameError {
			b.a.Rcode = before
		}
	}
}

// answerAddr answers a name whose first label is an IP address in hexadecimal.
func (b *builder) answerAddr(name, label string) {
	raw, err := hex.DecodeString(label)
	ip, ok := netip.AddrFromSlice(raw)
	if err != nil || !ok {
		return
	}
	b.a.Rcode = dns.RcodeSuccess
	b.addressesForANY(name, func() {
		if rr := address(name, b.q.Type, b.z.cfg.TTL, ip); rr != nil {
			b.a.Records = []dns.RR{rr}
		}
	})
}

// addrName returns the name that answerAddr resolves to ip.
func (b *builder) addrName(ip netip.Addr) string {
	return hex.EncodeToString(ip.AsSlice()) + ".addr" + b.z.suffix
}

// addressesForANY calls add, which adds the records of the question's type. Consul answers ANY with
// addresses, so for that type it returns the A records or else the AAAA records (RFC 8482 section
// 4.1).
func (b *builder) addressesForANY(name string, add func()) {
	if b.q.Type != dns.TypeANY {
		add()
		return
	}
	chain := len(b.a.Chain)
	for _, b.q.Type = range []uint16{dns.TypeA, dns.TypeAAAA} {
		add()
		if len(b.a.Records) > 0 || len(b.a.Chain) > chain {
			return
		}
	}
	b.q.Type = dns.TypeANY
	b.answerANY(name)
}

// consulInstances returns the instances that Consul's names refer to. They include those that
// were defined in Consul's terms without a port, for which it returns copies that have one endpoint
// with port 0. Of an instance with a default port, they include only that port.
func (b *builder) consulInstances(v *catalog.ServiceView) []*catalog.InstanceView {
	all := slices.Clone(v.Instances)
	for k, i := range all {
		if len(i.Instance.Endpoints) > 1 && consuldef.HasDefaultPort(i.Instance.Consul) {
			all[k] = new(*i)
			all[k].Instance.Endpoints = i.Instance.Endpoints[:1]
		}
	}
	for _, w := range v.Workers {
		if !definedForConsul(w) {
			continue
		}
		addr := w.Instance.Addr
		if addr == "" && w.Instance.Node != "" {
			host, _ := b.lookupHost(w.Instance.Node)
			b.noteRetainedHost(host)
			addr = host.Addr
		}
		if addr != "" {
			i := *w
			i.Instance.Endpoints = []registry.Endpoint{{Addr: addr}}
			all = append(all, &i)
		}
	}
	return all
}

// definedForConsul reports whether an instance without a port expects clients, as it may in Consul.
// Muster's own workers accept no connections, so they must not get a share of the traffic.
func definedForConsul(w *catalog.InstanceView) bool {
	return w.Instance.Consul != "" && !consuldef.IsUnlisted(w.Instance.Consul)
}

// servesWithoutPort reports whether p refers to a serving instance of v that has no port. Failover
// policies do not count such instances.
func servesWithoutPort(v *catalog.ServiceView, p dnsname.Name) bool {
	return p.Consul && slices.ContainsFunc(v.Workers, func(w *catalog.InstanceView) bool {
		return w.Serving && definedForConsul(w) && p.Matches(w)
	})
}

// hasTagBelow reports whether p's first tag or zone is the end of a longer one with dots. The name
// then has to exist, because resolvers may ask for 3.web.service before 1.2.3.web.service.
func hasTagBelow(instances []*catalog.InstanceView, p dnsname.Name) bool {
	if p.Kind != dnsname.Service || len(p.Filters) == 0 {
		return false
	}
	below := func(value string) bool { return strings.HasSuffix(strings.ToLower(value), "."+p.Filters[0].Value) }
	return slices.ContainsFunc(instances, func(i *catalog.InstanceView) bool {
		if p.Filters[0].By == "zone" {
			return below(i.Instance.Locality.Zone)
		}
		return slices.ContainsFunc(i.Instance.Tags, below)
	})
}

// withoutUnusedUDP drops the filter of _web._udp if no instance of v has the tag udp. Consul reads
// that label as a tag, but it is also the protocol that RFC 2782 clients send.
func withoutUnusedUDP(v *catalog.ServiceView, p dnsname.Name) dnsname.Name {
	if p.Consul && p.Proto == "udp" && !slices.ContainsFunc(v.WithWorkers(), p.Matches) {
		p.Filters = nil
	}
	return p
}
