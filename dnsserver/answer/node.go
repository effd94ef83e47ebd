package answer

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// answerNode answers with a host's own address, even if the host is lost. If that address is
// unknown, it answers with the addresses of all instances on the node, healthy or not.
func (b *builder) answerNode(name, id string) {
	if b.root.Partial() && !isLabel(id) {
		b.a.Rcode = dns.RcodeNameError
		return
	}
	if !b.needGuessed(catalog.NodeTopic(b.dc, id)) {
		return
	}
	var ips []netip.Addr
	host, known := b.lookupHost(id)
	if known {
		b.noteRetainedHost(host)
	} else {
		views := b.lookupNode(id)
		if len(views) == 0 {
			b.a.Rcode = dns.RcodeNameError
			return
		}
		ips = addrsOf(views)
	}
	if b.q.Type == dns.TypeTXT {
		b.a.Records = nodeMetadata(name, b.z.cfg.TTL, consulnode.Details(host).Meta)
		return
	}
	b.addressesForANY(name, func() { b.addNodeAddresses(name, host.Addr, ips) })
}

// nodeMetadata returns a node's metadata as Consul does: one "key=value" record for each entry, or
// only the value if the key begins with "rfc1035-".
func nodeMetadata(name string, ttl uint32, meta map[string]string) (rrs []dns.RR) {
	for _, key := range slices.Sorted(maps.Keys(meta)) {
		text := meta[key]
		if !strings.HasPrefix(strings.ToLower(key), "rfc1035-") {
			text = key + "=" + text
		}
		if text != "" {
			rrs = append(rrs, newTXT(header(name, dns.TypeTXT, ttl), text))
		}
	}
	return rrs
}

// addNodeAddresses adds the host's own address, or the fallback addresses if own is empty.
func (b *builder) addNodeAddresses(name, own string, fallback []netip.Addr) {
	ips := fallback
	if ip, err := netip.ParseAddr(own); err == nil {
		ips = []netip.Addr{ip.Unmap()}
	} else if own != "" {
		if slices.Contains([]uint16{dns.TypeA, dns.TypeAAAA, dns.TypeCNAME}, b.q.Type) {
			b.followCNAME(name, own, b.z.cfg.TTL)
		}
		return
	}
	for _, ip := range ips {
		if rr := address(name, b.q.Type, b.z.cfg.TTL, ip); rr != nil {
			b.a.Records = append(b.a.Records, rr)
		}
	}
	b.a.Max = b.z.cfg.MaxAnswers
}

// lookupHost returns a host, and records that the answer depends on it.
func (b *builder) lookupHost(node string) (catalog.Host, bool) {
	host, known := b.snap.Host(node)
	b.depend(func(s *catalog.Snapshot) bool {
		now, _ := s.Host(node)
		return now == host
	})
	return host, known
}

// noteRetainedHost marks the answer as stale if the host's address was kept from before the cluster
// was restored.
func (b *builder) noteRetainedHost(h catalog.Host) {
	if !h.RetainedSince.IsZero() && (b.a.RetainedSince.IsZero() || h.RetainedSince.Before(b.a.RetainedSince)) {
		b.a.RetainedSince = h.RetainedSince
	}
}

// hostsAt returns the names of the hosts that own the address ip. The address of a lost host may
// have been reassigned, so lost hosts count only if no other host has the address and inUse is
// false.
func (b *builder) hostsAt(ip netip.Addr, inUse bool) (names []string) {
	nodes := b.snap.HostsAt(ip)
	b.depend(func(s *catalog.Snapshot) bool { return slices.Equal(s.HostsAt(ip), nodes) })
	hosts := make([]catalog.Host, len(nodes))
	for i, node := range nodes {
		hosts[i], _ = b.lookupHost(node)
		inUse = inUse || !hosts[i].Lost
	}
	for i, h := range hosts {
		if !h.Lost || !inUse {
			b.noteRetainedHost(h)
			names = append(names, b.givenNodeName(nodes[i], h))
		}
	}
	return names
}

// givenNodeName is like nodeName, but prefers the name that the host was given, if that is a host
// name that resolves to the same node.
func (b *builder) givenNodeName(node string, h catalog.Host) string {
	given := strings.ToLower(consulnode.Details(h).Name)
	name := b.nodeName(given)
	if _, ok := dns.IsDomainName(name); !ok || dnsname.StoredLabel(given) != node || strings.Trim(given, "abcdefghijklmnopqrstuvwxyz0123456789-.") != "" {
		return b.nodeName(node)
	}
	return name
}

func (b *builder) nodeName(node string) string { return node + ".node" + b.z.suffix }
