package answer

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// Defaults of Config.
const (
	DefaultZone       = registry.DefaultZone
	DefaultTTL        = 5
	DefaultMaxAnswers = 16
	DefaultMaxSRV     = 64
	// MaxChain bounds the CNAMEs followed for one question.
	MaxChain = 8
	// schemaVersion is the version of the Kubernetes DNS schema, served at dns-version.<zone>.
	schemaVersion = "1.1.0"
)

// Config describes the zone. The zero value is the default zone with no name server addresses.
type Config struct {
	// Zone is the zone's name; a missing final dot is added.
	Zone string
	// Addrs lists the server's addresses. They are the answer to queries for ns.dns.ZONE.
	Addrs []netip.Addr
	// TTL is the TTL in seconds for services whose policy sets none. Zero means 5, or the smallest
	// DNSTTLHint of the service's instances if that is lower.
	TTL uint32
	// NegativeTTL is the TTL and the MINIMUM field of the SOA record, in seconds. Resolvers may
	// cache a negative answer for this long, which can delay their discovery of a new service. Zero
	// means 5, but at most the TTL of the records of the service that the answer is about. A service
	// that is unknown or has no instances counts as having a TTL of 1, unless TTL or its policy sets one.
	NegativeTTL uint32
	// MaxAnswers and MaxSRV limit the address and SRV records in one answer, unless the service's
	// policy sets a limit. Larger sets are sampled by weight. Zero means 16 addresses, and 64 SRV
	// records over UDP or all of them over TCP.
	MaxAnswers, MaxSRV int
	// AltZone, if set, is a second zone with the same names. Reverse lookups return names in Zone.
	AltZone string
	// OnlyPassing leaves instances in the warning state out of a service's records. Their own names
	// still resolve.
	OnlyPassing bool
}

// Zone answers questions about one zone.
type Zone struct {
	origin     string // absolute, lower-case
	suffix     string // "." + origin
	nsName     string
	hostmaster string
	cfg        Config
	// wholeSRV is the limit on SRV records when Question.Whole is set. It is the configured MaxSRV
	// without the default applied, so it is 0 if MaxSRV is unset.
	wholeSRV int
	// fixedTTL reports whether Config.TTL was set, which overrides the hints of instances.
	fixedTTL bool
	// fixedNegativeTTL reports whether Config.NegativeTTL was set, which no service then lowers.
	fixedNegativeTTL bool
	// twin is the other one of Config.Zone and Config.AltZone, or nil.
	twin *Zone
}

// NewZone validates cfg, applies its defaults and returns the zone.
func NewZone(cfg Config) (*Zone, error) {
	z, err := newZone(cfg)
	if err != nil || cfg.AltZone == "" {
		return z, err
	}

	cfg.Zone = cfg.AltZone
	if z.twin, err = newZone(cfg); err != nil {
		return nil, err
	}
	z.twin.twin = z
	return z, nil
}

func newZone(cfg Config) (*Zone, error) {
	cfg.Zone = cmp.Or(cfg.Zone, DefaultZone)
	origin := strings.ToLower(dns.Fqdn(cfg.Zone))
	if err := checkOrigin(origin); err != nil {
		return nil, fmt.Errorf("answer: zone %q: %w", cfg.Zone, err)
	}
	fixedTTL, fixedNegativeTTL := cfg.TTL != 0, cfg.NegativeTTL != 0
	cfg.TTL = cmp.Or(cfg.TTL, DefaultTTL)
	cfg.NegativeTTL = cmp.Or(cfg.NegativeTTL, DefaultTTL)
	cfg.MaxAnswers = cmp.Or(cfg.MaxAnswers, DefaultMaxAnswers)
	whole := cfg.MaxSRV
	cfg.MaxSRV = cmp.Or(cfg.MaxSRV, DefaultMaxSRV)
	if cfg.MaxAnswers < 0 || cfg.MaxSRV < 0 {
		return nil, fmt.Errorf("answer: the maximum number of answers must not be negative: use 0 for the default")
	}
	cfg.Zone = origin
	return &Zone{
		origin: origin, suffix: "." + origin,
		nsName: "ns.dns." + origin, hostmaster: "hostmaster." + origin,
		cfg: cfg, wholeSRV: whole, fixedTTL: fixedTTL, fixedNegativeTTL: fixedNegativeTTL,
	}, nil
}

// checkOrigin rejects zone names that are too long or do not consist of plain labels.
func checkOrigin(origin string) error {
	if origin == "." {
		return fmt.Errorf("cannot serve the root zone: use a zone such as %s", DefaultZone)
	}
	if len(origin) > 200 {
		return fmt.Errorf("the zone name has %d characters, which leaves too few for service names: use at most 200", len(origin))
	}
	for label := range strings.SplitSeq(strings.TrimSuffix(origin, "."), ".") {
		if len(label) == 0 || len(label) > 63 || label[0] == '-' || label[len(label)-1] == '-' ||
			strings.Trim(label, "abcdefghijklmnopqrstuvwxyz0123456789-_") != "" {
			return fmt.Errorf("%q is not a valid DNS label: use letters, digits and hyphens", label)
		}
	}
	return nil
}

// Origin returns the zone's name, absolute and in lower case.
func (z *Zone) Origin() string { return z.origin }

// Contains reports whether a name is the zone's own name or lies within the zone, or within
// Config.AltZone. The name must be absolute and in lower case.
func (z *Zone) Contains(name string) bool { return z.closest(name).encloses(name) }

func (z *Zone) encloses(name string) bool {
	return name == z.origin || strings.HasSuffix(name, z.suffix)
}

// closest returns the twin if name belongs to it, and otherwise z. Either may lie within the other.
func (z *Zone) closest(name string) *Zone {
	if t := z.twin; t != nil && t.encloses(name) && (!z.encloses(name) || len(t.origin) > len(z.origin)) {
		return t
	}
	return z
}

// parseName parses a name inside the zone.
func (z *Zone) parseName(name string) dnsname.Name {
	if name == z.origin {
		return dnsname.Name{Kind: dnsname.Apex}
	}
	return dnsname.Parse(strings.TrimSuffix(name, z.suffix))
}

// SOA returns the zone's SOA record. Its serial is the revision rev, so that all nodes agree.
func (z *Zone) SOA(rev int64) *dns.SOA {
	return &dns.SOA{
		Hdr: header(z.origin, dns.TypeSOA, z.cfg.NegativeTTL),
		Ns:  z.nsName, Mbox: z.hostmaster, Serial: Serial(rev),
		Refresh: 7200, Retry: 1800, Expire: 86400, Minttl: z.cfg.NegativeTTL,
	}
}

// soaFor returns the SOA record for a name. The record belongs to the closest zone cut above the
// name (see dnsname.CutOf), or to the whole zone if there is no such cut.
func (z *Zone) soaFor(name string, rev int64) *dns.SOA {
	soa := z.SOA(rev)
	if name != z.origin {
		if label := dnsname.CutOf(strings.TrimSuffix(name, z.suffix)); label != "" {
			soa.Hdr.Name = label + z.suffix
		}
	}
	return soa
}

// Serial returns the SOA serial for a revision: the revision modulo 2³² (RFC 1982).
func Serial(rev int64) uint32 { return uint32(rev) }

func (z *Zone) nsAddrs(qtype uint16) []dns.RR {
	var rrs []dns.RR
	for _, a := range z.cfg.Addrs {
		if rr := address(z.nsName, qtype, z.cfg.TTL, a); rr != nil {
			rrs = append(rrs, rr)
		}
	}
	return rrs
}

func header(name string, rrtype uint16, ttl uint32) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: rrtype, Class: dns.ClassINET, Ttl: ttl}
}

// address returns an A or AAAA record for a, or nil if a does not match qtype.
func address(name string, qtype uint16, ttl uint32, a netip.Addr) dns.RR {
	a = a.Unmap()
	switch {
	case qtype == dns.TypeA && a.Is4():
		return &dns.A{Hdr: header(name, qtype, ttl), A: a.AsSlice()}
	case qtype == dns.TypeAAAA && a.Is6():
		return &dns.AAAA{Hdr: header(name, qtype, ttl), AAAA: a.AsSlice()}
	}
	return nil
}
