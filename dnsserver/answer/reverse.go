package answer

import (
	"net/netip"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// reverseName is a name below in-addr.arpa or ip6.arpa.
type reverseName struct {
	addr  netip.Addr // if the name has only part of an address, the rest is zero
	whole bool       // the name is a complete address
	// parent is the name without its first label.
	parent string
}

const (
	reverse4 = "in-addr.arpa."
	reverse6 = "ip6.arpa."
	// maxPointers limits the PTR records for one address.
	maxPointers = 16
)

// parseReverse parses a reverse name (RFC 1035 section 3.5, RFC 3596 section 2.5).
func parseReverse(name string) (r reverseName, ok bool) {
	if _, r.parent, ok = strings.Cut(name, "."); !ok {
		return r, false
	}
	if rest, ok := strings.CutSuffix(name, "."+reverse4); ok {
		return r.parseLabels(rest, 4)
	}
	if rest, ok := strings.CutSuffix(name, "."+reverse6); ok {
		return r.parseLabels(rest, 32)
	}
	return r, false
}

func (r reverseName) parseLabels(rest string, digits int) (reverseName, bool) {
	labels := strings.Split(rest, ".")
	if len(labels) > digits {
		return r, false
	}
	var b [16]byte
	for i := range labels {
		l := labels[len(labels)-1-i]
		if digits == 4 {
			n, err := strconv.ParseUint(l, 10, 8)
			if err != nil || strconv.FormatUint(n, 10) != l {
				return r, false
			}
			b[i] = byte(n)
			continue
		}
		n, err := strconv.ParseUint(l, 16, 4)
		if err != nil {
			return r, false
		}
		b[i/2] |= byte(n) << (4 * (1 - i%2))
	}
	r.addr, r.whole = netip.AddrFrom16(b), len(labels) == digits
	if digits == 4 {
		r.addr = netip.AddrFrom4([4]byte(b[:4]))
	}
	return r, true
}

// IsReverse reports whether name is the reverse name of an address or a network.
func IsReverse(name string) bool {
	_, ok := parseReverse(name)
	return ok
}

// BuildReverse answers a reverse lookup. If exactly one instance has the address, the answer is
// that instance's name. Otherwise, if the address is a host's own, the answer is the node's name.
// If not, the answer lists the names of the instances that have the address, unless all of them are
// on one node whose own address is unknown. In that case the answer is that node's name.
//
// An unregistered private address (RFC 6303) gets a negative answer. BuildReverse returns nil for
// an unregistered public address, and for a name that is not a reverse name.
func (z *Zone) BuildReverse(snap *catalog.Snapshot, q Question) *Answer {
	r, ok := parseReverse(q.Name)
	if !ok {
		return nil
	}
	b := z.newBuilder(snap, q, &Answer{Basis: Basis{pinned: -1}})
	// Mark the answer as depending on the stored records, because a stored PTR record would
	// override it.
	b.table()
	var names []string
	if r.whole && b.needGuessed(catalog.AddrTopic("", r.addr)) {
		refs := b.refsAt(r)
		if len(refs) != 1 {
			names = b.hostsAt(r.addr, len(refs) > 0)
		}
		if len(names) == 0 {
			names = b.namesOf(refs)
		}
	}
	if b.a.Missing != nil {
		return b.finish()
	}
	private := r.addr.IsPrivate() || r.addr.IsLoopback() || r.addr.IsLinkLocalUnicast()
	switch {
	case len(names) == 0 && !private:
		return nil
	case len(names) > 0:
		if !b.answerANY(q.Name) && q.Type == dns.TypePTR {
			for _, target := range names {
				b.addPTR(q.Name, z.cfg.TTL, target)
			}
			b.a.Max = maxPointers
		}
	default:
		b.a.Outside = q.Name
		if r.whole {
			b.a.Rcode = dns.RcodeNameError
		}
	}
	if len(b.a.Records) == 0 {
		soa := z.SOA(snap.Rev())
		// Give the SOA the name of the smallest zone that can contain the queried name. The SOA is
		// then inside the zone that was delegated to this server, whichever that is.
		soa.Hdr.Name = q.Name
		if r.whole {
			soa.Hdr.Name = r.parent
		}
		b.a.Authority = []dns.RR{soa}
	}
	return b.a
}

func (b *builder) namesOf(refs []registry.Ref) []string {
	if len(refs) == 1 {
		return []string{b.instanceName(refs[0])}
	}
	names := make([]string, 0, len(refs))
	node := ""
	for k, ref := range refs {
		names = append(names, b.instanceName(ref))
		on := ""
		if i := b.snap.Instance(ref.NS, ref.Svc, ref.ID); i != nil {
			on = i.Instance.Node
		}
		if k == 0 {
			node = on
		} else if on != node {
			node = ""
		}
	}
	if node == "" || !b.need(catalog.NodeTopic("", node)) {
		return names
	}
	if _, known := b.lookupHost(node); known {
		return names // the node's name resolves to another address
	}
	return []string{b.nodeName(node)}
}
