package answer

import (
	"cmp"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/dnsserver/records"
)

// skyZone is SkyDNS's default zone. It needs no name server record to be a zone.
const skyZone = "skydns.local."

// table returns the stored records, nil for none, and notes that the answer depends on them.
func (b *builder) table() *records.Table {
	b.a.Basis.stored, b.a.Basis.readStored = b.q.Stored, true
	return b.q.Stored
}

// HoldsStored reports whether the answer would be the same with these stored records.
func (b *Basis) HoldsStored(t *records.Table) bool { return !b.readStored || b.stored == t }

// UsesStored reports whether stored records had a say in the answer, or would have had.
func (b *Basis) UsesStored() bool { return b.readStored }

// IsStored reports whether stored records speak for a name outside the zone. Zone.Build answers such names, too.
func IsStored(t *records.Table, name string) bool {
	return t != nil && t.Len() > 0 && (len(t.Owned(name)) > 0 || storedZone(t, name) != "")
}

// storedZone is the stored zone that a name lies in, or "".
func storedZone(t *records.Table, name string) string {
	for ; name != ""; _, name, _ = strings.Cut(name, ".") {
		if name == skyZone || len(t.NameServers(name)) > 0 {
			return name
		}
	}
	return ""
}

// authority is the SOA that denies a name, or a type of it.
func (b *builder) authority(name string) *dns.SOA {
	if b.z.Contains(name) || !IsStored(b.table(), name) {
		return b.z.soaFor(name, b.root.Rev())
	}
	soa := b.z.SOA(b.root.Rev())
	soa.Hdr.Name = cmp.Or(storedZone(b.table(), name), name)
	return soa
}

// elsewhere answers a name for which IsStored holds.
func (b *builder) elsewhere(name string) {
	switch zone := storedZone(b.table(), name); {
	case zone == "":
		// The name is part of somebody else's zone, and types that aren't stored are theirs. An address of one family denies the other.
		owned, chain := b.table().Owned(name), len(b.a.Chain)
		b.fromStored(name, owned)
		denied := (b.q.Type == dns.TypeA || b.q.Type == dns.TypeAAAA) && slices.ContainsFunc(owned, hasAddr)
		if len(b.a.Records) == 0 && len(b.a.Chain) == chain && !denied {
			b.a.Outside, b.leftZone = name, chain > 0
		}
	case zone == name && b.q.Type == dns.TypeSOA:
		b.a.Records = []dns.RR{b.authority(name)}
		b.a.Basis.pin(b.root)
	case zone == name && b.q.Type == dns.TypeNS:
		b.collect(b.table().NameServers(zone), func(r *records.Record, hdr dns.RR_Header) dns.RR { return &dns.NS{Hdr: hdr, Ns: r.Owner()} })
	default:
		b.a.Rcode = dns.RcodeNameError
		b.inZone(zone, name)
	}
}

// inZone answers a name inside a zone from stored records, if they have it.
func (b *builder) inZone(zone, name string) {
	t := b.table()
	if t == nil {
		return
	}
	if name == zone { // it doesn't stand for the whole zone, as other names do for what is below them
		apex, _ := t.Lookup("apex.dns." + zone)
		b.fromStored(name, append(apex, t.Owned(name)...))
	} else if found, exists := t.Lookup(name); exists {
		b.fromStored(name, found)
	}
}

func hasAddr(r *records.Record) bool { return r.Addr().IsValid() }

// is reports whether a record with a host may answer as a type.
func is(r *records.Record, rrtype string) bool {
	return r.Host != "" && (r.Type == "" || r.Type == rrtype)
}

// recordTarget returns the name under which a record's host is found. TargetStrip shortens it only
// inside a zone, where a name stands for the records below it.
func (b *builder) recordTarget(r *records.Record) string {
	if !hasAddr(r) {
		return r.Host
	}
	name := r.Owner()
	if r.TargetStrip < 2 || r.Type != "" {
		return name
	}
	zone := b.z.origin
	if !b.z.Contains(name) {
		zone = storedZone(b.table(), name)
	}
	for range r.TargetStrip - 1 {
		_, parent, _ := strings.Cut(name, ".")
		if zone == "" || len(parent) <= len(zone) {
			break
		}
		name = parent
	}
	return name
}

// storedOverAlias reports whether the name of an alias, whose policy was changed at revision rev,
// belongs to stored records. Records of [records.Set] always keep their name, and those of other
// programs if they are older. Records of subdomains don't count.
func (b *builder) storedOverAlias(alias string, rev int64) bool {
	t := b.table()
	if t == nil || b.dc != "" {
		return false
	}
	found, _ := t.Lookup(alias + b.z.suffix)
	depth := strings.Count(records.Prefix, "/") + strings.Count(alias+b.z.suffix, ".") // of a key directly below the name's
	return slices.ContainsFunc(found, func(r *records.Record) bool {
		return r.Host != "" && (r.Type != "" || r.CreateRevision < rev && strings.Count(r.Key, "/") <= depth)
	})
}

// fromStored answers a name that exists.
func (b *builder) fromStored(name string, found []*records.Record) {
	b.a.Rcode = dns.RcodeSuccess
	if b.any(name) {
		return
	}
	// A host name without a type is a CNAME only for addresses, as it is the target of SRV, MX and PTR, too.
	asksHost := slices.Contains([]uint16{dns.TypeA, dns.TypeAAAA, dns.TypeCNAME}, b.q.Type) && !slices.ContainsFunc(found, hasAddr) && !IsReverse(name)
	for _, r := range found {
		if is(r, "CNAME") && !hasAddr(r) && (r.Type != "" || asksHost && !r.Mail) {
			b.follow(name, r.Host, cmp.Or(r.TTL, b.z.cfg.TTL))
			return
		}
	}
	weights := map[uint16]int{} // SkyDNS tells a weight as its share of all of its priority
	for _, r := range found {
		if is(r, "") && r.Port >= 0 {
			weights[priority(r)] += cmp.Or(int(r.Weight), 100)
		}
	}
	b.collect(found, func(r *records.Record, hdr dns.RR_Header) dns.RR {
		switch {
		case hdr.Rrtype == dns.TypeSRV && is(r, "SRV") && r.Port >= 0:
			rr := &dns.SRV{Hdr: hdr, Priority: priority(r), Weight: r.Weight, Port: uint16(r.Port), Target: b.recordTarget(r)}
			if r.Type == "" {
				rr.Weight = uint16(max(1, 100*cmp.Or(int(r.Weight), 100)/weights[rr.Priority]))
			}
			return rr
		case hdr.Rrtype == dns.TypeMX && is(r, "MX") && r.Mail:
			return &dns.MX{Hdr: hdr, Preference: priority(r), Mx: b.recordTarget(r)}
		case hdr.Rrtype == dns.TypePTR && is(r, "PTR") && !hasAddr(r) && r.Owner() == name:
			return &dns.PTR{Hdr: hdr, Ptr: r.Host}
		case hdr.Rrtype == dns.TypeTXT && r.Text != "":
			return text(hdr, r.Text)
		}
		return address(name, hdr.Rrtype, hdr.Ttl, r.Addr())
	})
}

func priority(r *records.Record) uint16 {
	if r.Type == "" {
		return cmp.Or(r.Priority, 10)
	}
	return r.Priority
}

// collect answers what convert makes of each record, equal ones once and all with the smallest TTL (RFC 2181 section 5).
func (b *builder) collect(found []*records.Record, convert func(*records.Record, dns.RR_Header) dns.RR) {
	ttl, seen, glue := uint32(1<<31-1), map[string]bool{}, map[string][]dns.RR{}
	var targets []string
	for _, r := range found {
		rr := convert(r, header(b.last, b.q.Type, 0))
		if rr == nil {
			continue
		}
		own, host := cmp.Or(r.TTL, b.z.cfg.TTL), b.recordTarget(r)
		ttl = min(ttl, own)
		// A shortened target gets no glue: the record's writer may have no right to that name.
		addr := cmp.Or(address(host, dns.TypeA, own, r.Addr()), address(host, dns.TypeAAAA, own, r.Addr()))
		if addr != nil && !seen[host+r.Host] && (r.TargetStrip < 2 || host == r.Owner()) {
			glue[host], seen[host+r.Host] = append(glue[host], addr), true
		}
		if id := rr.String(); !seen[id] {
			b.a.Records, targets, seen[id] = append(b.a.Records, rr), append(targets, host), true
		}
	}
	for i, rr := range b.a.Records {
		rr.Header().Ttl = ttl
		if b.q.Type == dns.TypeSRV || b.q.Type == dns.TypeMX || b.q.Type == dns.TypeNS {
			b.a.Glue = append(b.a.Glue, glue[targets[i]])
		}
	}
}
