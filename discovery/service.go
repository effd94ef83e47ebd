package discovery

import (
	"fmt"
	"slices"
	"strings"
)

// Service is a service's policy, the operator's. A service needs none: the zero Service with the defaults applies.
type Service struct {
	NS, Name string
	// DNSTTL is the TTL of DNS answers in seconds; 0 takes the server's default (5).
	DNSTTL uint32
	// ProtectThreshold is a share, 0 to 1: while no more than it of the instances in traffic are well, all of them get
	// traffic, for checks that fail nearly everywhere say more about the checks. They are never told to be well. 0: never.
	ProtectThreshold float64
	// LBPolicy is how clients choose among the instances, one of LBPolicies; empty leaves it to them.
	LBPolicy string
	// Affinity names what the policies ring and maglev hash, such as a request's header.
	Affinity string
	// ExternalName is a host name outside the registry that the service stands for, a CNAME in DNS; it has no final dot.
	ExternalName string
	// Aliases are further names of the service in DNS, relative to the zone: "db" is db.muster.internal.
	Aliases []string
	// EmptyAnswer is what DNS answers when no instance serves: "" or "nodata", or "nxdomain" as Kubernetes and Consul do.
	EmptyAnswer string
	// MaxAnswers bounds the addresses in one DNS answer; 0 takes the server's default (16).
	MaxAnswers uint32
	// Failover lists linked data centres that take the service's traffic, in order, while too few of its instances here are healthy.
	Failover []string
	// FailoverBelow is the healthy share, 0 to 1, below which failover begins. With 0 it begins when no instance is healthy.
	FailoverBelow float64
	// Meta is free text by name.
	Meta map[string]string
	// By says who set the policy last, Reason why, AtUnixMS when, in milliseconds since 1970.
	By, Reason string
	AtUnixMS   int64

	// unknown holds the policies this release doesn't know: they survive rewriting.
	unknown string
}

// DefaultDNSTTL is for how many seconds resolvers keep an answer about a service without a DNSTTL.
const DefaultDNSTTL = 5

// The values of Service.EmptyAnswer.
const (
	EmptyAnswerNoData   = "nodata"
	EmptyAnswerNXDomain = "nxdomain"
)

// LBPolicies are the values of Service.LBPolicy: two random choices by latency, round robin, weighted round robin, least
// requests, two kinds of consistent hashing, and random.
var LBPolicies = []string{"p2c", "rr", "wrr", "least", "ring", "maglev", "random"}

// MaxAliases bounds Service.Aliases.
const MaxAliases = 16

// KeepUnknown takes over the fields of old that this release doesn't know.
func (s *Service) KeepUnknown(old *Service) {
	if s.unknown == "" {
		s.unknown = old.unknown
	}
}

// Validate checks a service's policy.
func (s *Service) Validate() error {
	var p problems
	p.name("ns", s.NS)
	p.name("name", s.Name)
	if s.DNSTTL > 1<<31-1 {
		p.add("dns_ttl", fmt.Sprintf("%d is out of range", s.DNSTTL), "use seconds, at most 2147483647")
	}
	if !(s.ProtectThreshold >= 0 && s.ProtectThreshold <= 1) {
		p.add("protect_threshold", fmt.Sprintf("%v is out of range", s.ProtectThreshold), "use a share of 0 to 1, such as 0.3")
	}
	p.failover(s)
	p.word("lb_policy", s.LBPolicy, LBPolicies...)
	p.text("affinity", s.Affinity, MaxText)
	if s.ExternalName != "" {
		if problem, remedy := checkAddr(s.ExternalName); problem != "" {
			p.add("external_name", problem, remedy)
		} else if _, isIP := (&Endpoint{Addr: s.ExternalName}).IP(); isIP {
			p.add("external_name", fmt.Sprintf("%q is an address", s.ExternalName), "give a host name, or register an instance with the address")
		}
	}
	if len(s.Aliases) > MaxAliases {
		p.add("aliases", fmt.Sprintf("has %d names", len(s.Aliases)), fmt.Sprintf("use at most %d", MaxAliases))
	}
	for k, alias := range s.Aliases {
		p.alias(fmt.Sprintf("aliases[%d]", k), alias)
	}
	p.word("empty_answer", s.EmptyAnswer, EmptyAnswerNoData, EmptyAnswerNXDomain)
	p.meta("meta", s.Meta)
	p.text("by", s.By, MaxText)
	p.text("reason", s.Reason, MaxText)
	return p.err()
}

// maxFailover bounds Service.Failover.
const maxFailover = 16

func (p *problems) failover(s *Service) {
	if !(s.FailoverBelow >= 0 && s.FailoverBelow <= 1) {
		p.add("failover_below", fmt.Sprintf("%v is out of range", s.FailoverBelow), "use a share of 0 to 1, such as 0.3")
	}
	if len(s.Failover) > maxFailover {
		p.add("failover_dcs", fmt.Sprintf("has %d names", len(s.Failover)), fmt.Sprintf("use at most %d", maxFailover))
		return
	}
	for k, dc := range s.Failover {
		field := fmt.Sprintf("failover_dcs[%d]", k)
		p.dc(field, dc)
		if slices.Contains(s.Failover[:k], dc) {
			p.add(field, fmt.Sprintf("%q is listed twice", clip(dc)), "list each data centre once")
		}
	}
}

// ParseDC reads a data centre's name: one DNS label, in which capital letters are the same as small ones.
func ParseDC(s string) (string, error) {
	var p problems
	s = strings.ToLower(s)
	p.dc("data centre", s)
	return s, p.err()
}

// dc checks a data centre's name. Consul's DNS forms put the name right below the zone, where more words are taken.
func (p *problems) dc(field, v string) {
	if v == "service" || v == "dns" || v == "dns-version" {
		p.add(field, fmt.Sprintf("%q is a reserved word in DNS names", v), "choose another name")
	}
	p.name(field, v)
}

// word checks one that may be empty.
func (p *problems) word(field, v string, known ...string) {
	if v == "" {
		return
	}
	for _, k := range known {
		if v == k {
			return
		}
	}
	p.add(field, fmt.Sprintf("%q is unknown", clip(v)), "use "+strings.Join(known, ", "))
}

// alias checks a name relative to the zone: it can't be one that means something there already.
func (p *problems) alias(field, v string) {
	labels := strings.Split(v, ".")
	if len(v) > MaxFQDN/2 {
		p.add(field, fmt.Sprintf("has %d characters", len(v)), fmt.Sprintf("use at most %d", MaxFQDN/2))
		return
	}
	for _, l := range labels {
		if !isName(l) {
			p.add(field, fmt.Sprintf("%q is not a name below the zone", clip(v)), "write lower-case labels with dots between them, without the zone, such as db or db.prod")
			return
		}
	}
	if last := labels[len(labels)-1]; reserved(last) || last == "dns" || last == "ns" || last == "dns-version" {
		p.add(field, fmt.Sprintf("%q ends in %q, which has a meaning in DNS names", clip(v), last), "choose another name")
	}
}
