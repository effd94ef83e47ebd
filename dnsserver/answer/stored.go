package answer

import (
	"cmp"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/dnsserver/records"
)

// skyZone is SkyDNS's default zone. It counts as a zone even without a name server record.
const skyZone = "skydns.local."

// table returns the stored records, which may be nil, and notes that the answer depends on them.
func (b *builder) table() *records.Table {
	b.a.Basis.stored, b.a.Basis.readStored = b.q.Stored, true
	return b.q.Stored
}

// HoldsStored reports whether the answer is still valid if t is the current table of stored
// records.
func (b *Basis) HoldsStored(t *records.Table) bool { return !b.readStored || b.stored == t }

// UsesStored reports whether the answer depends on the stored records, or on their absence.
func (b *Basis) UsesStored() bool { return b.readStored }

// IsStored reports whether t has records for name, or declares a zone that contains name.
// [Zone.Build] answers such names even though they are outside the registry's zone. NS records
// declare the zones, so all servers agree on them without a flag. Unlike in SkyDNS, records below
// name do not count: one for www.example.org would otherwise answer for org.
func IsStored(t *records.Table, name string) bool {
	return t != nil && t.Len() > 0 && (len(t.Owned(name)) > 0 || storedZone(t, name) != "")
}

// storedZone returns the stored zone that contains name, or "".
func storedZone(t *records.Table, name string) string {
	for ; name != ""; _, name, _ = strings.Cut(name, ".") {
		if name == skyZone || len(t.NameServers(name)) > 0 {
			return name
		}
	}
	return ""
}

// authority returns the SOA for a negative answer about name.
func (b *builder) authority(name string) *dns.SOA {
	if b.z.Contains(name) || !IsStored(b.table(), name) {
		return b.z.soaFor(name, b.root.Rev())
	}
	soa := b.z.SOA(b.root.Rev())
	soa.Hdr.Name = cmp.Or(storedZone(b.table(), name), name)
	return soa
}

// answerStored answers a name for which IsStored returns true.
func (b *builder) answerStored(name string) {
	switch zone := storedZone(b.table(), name); {
	case zone == "":
		// The name is in an external zone, so queries for types that are not stored are forwarded.
		// However, if only an IPv4 or only an IPv6 address is stored, the other family gets an
		// empty answer.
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
		b.answerStoredInZone(zone, name)
	}
}

// answerStoredInZone answers a name inside zone from the stored records, if they have it. It reports
// whether the name has stored records of any type.
func (b *builder) answerStoredInZone(zone, name string) bool {
	t := b.table()
	if t == nil {
		return false
	}
	// A query for the zone apex does not return the records of subdomains. Queries for other names
	// may.
	var found []*records.Record
	exists := true
	if name == zone {
		found, _ = t.Lookup("apex.dns." + zone)
		found = append(found, t.Owned(name)...)
	} else {
		found, exists = t.Lookup(name)
	}
	if exists {
		b.fromStored(name, found)
	}
	return len(found) > 0
}

func hasAddr(r *records.Record) bool { return r.Addr().IsValid() }

// servesType reports whether r has a host and may answer queries of type rrtype.
func servesType(r *records.Record, rrtype string) bool {
	return r.Host != "" && (r.Type == "" || r.Type == rrtype)
}

// recordTarget returns a DNS name that resolves to r's host. The field r.TargetStrip asks for
// leading labels to be removed from that name. This is done only inside a zone: elsewhere, a query
// for the shortened name would not return the records below it.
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

// storedOverAlias reports whether stored records take precedence over a service alias with the same
// name. rev is the revision at which the service's policy last changed. Records written by
// [records.Set] always take precedence. Records written by other programs do so only if they are
// older than rev. Records of subdomains are ignored.
func (b *builder) storedOverAlias(alias string, rev int64) bool {
	t := b.table()
	if t == nil || b.dc != "" {
		return false
	}
	found, _ := t.Lookup(alias + b.z.suffix)
	// depth is the number of slashes in a key that is directly below the alias's own key.
	depth := strings.Count(records.Prefix, "/") + strings.Count(alias+b.z.suffix, ".")
	return slices.ContainsFunc(found, func(r *records.Record) bool {
		return r.Host != "" && (r.Type != "" || r.CreateRevision < rev && strings.Count(r.Key, "/") <= depth)
	})
}

// fromStored builds the answer for an existing name from its stored records.
func (b *builder) fromStored(name string, found []*records.Record) {
	b.a.Rcode = dns.RcodeSuccess
	if b.answerANY(name) {
		return
	}
	// A record that has a host name and no Type yields a CNAME in A, AAAA and CNAME queries, and in
	// TXT queries unless the name has text or records with a Type. In SRV, MX and PTR queries, the
	// host name is the target of the returned record instead.
	lacksText := b.q.Type == dns.TypeTXT && !slices.ContainsFunc(found, func(r *records.Record) bool { return r.Text != "" || r.Type != "" })
	wantsHost := (lacksText || slices.Contains([]uint16{dns.TypeA, dns.TypeAAAA, dns.TypeCNAME}, b.q.Type)) && !slices.ContainsFunc(found, hasAddr) && !IsReverse(name)
	for _, r := range found {
		if servesType(r, "CNAME") && !hasAddr(r) && (r.Type != "" || wantsHost && !r.Mail) {
			b.followCNAME(name, r.Host, cmp.Or(r.TTL, b.z.cfg.TTL))
			return
		}
	}
	// Sum the weights for each priority. SkyDNS reports a record's weight as a percentage of that
	// sum.
	weights := map[uint16]int{}
	for _, r := range found {
		if servesType(r, "") && r.Port >= 0 {
			weights[priority(r)] += cmp.Or(int(r.Weight), 100)
		}
	}
	b.collect(found, func(r *records.Record, hdr dns.RR_Header) dns.RR {
		switch {
		case hdr.Rrtype == dns.TypeSRV && servesType(r, "SRV") && r.Port >= 0:
			rr := &dns.SRV{Hdr: hdr, Priority: priority(r), Weight: r.Weight, Port: uint16(r.Port), Target: b.recordTarget(r)}
			if r.Type == "" {
				rr.Weight = uint16(max(1, 100*cmp.Or(int(r.Weight), 100)/weights[rr.Priority]))
			}
			return rr
		case hdr.Rrtype == dns.TypeMX && servesType(r, "MX") && r.Mail:
			return &dns.MX{Hdr: hdr, Preference: priority(r), Mx: b.recordTarget(r)}
		case hdr.Rrtype == dns.TypePTR && servesType(r, "PTR") && !hasAddr(r) && r.Owner() == name:
			return &dns.PTR{Hdr: hdr, Ptr: r.Host}
		case hdr.Rrtype == dns.TypeTXT && r.Text != "":
			return newTXT(hdr, r.Text)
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

// collect converts each stored record with the given function and adds the results to the answer.
// It removes duplicates and gives all records the smallest TTL (RFC 2181 section 5).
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
		// Add no address (glue) record for a target that TargetStrip has shortened, because the
		// user who stored the record may not have write permission for the shorter name.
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
