package registry

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Service is the policy that an operator sets for a service. It is optional; the zero value selects
// the defaults.
type Service struct {
	NS, Name string
	// DNSTTL is the TTL of DNS answers, in seconds. If it is 0, the server's TTL is used, which
	// is 5 by default. See also Instance.DNSTTLHint.
	DNSTTL uint32
	// ProtectThreshold is a fraction from 0 to 1. While the fraction of healthy instances is at or
	// below this threshold, critical instances get traffic too, because widespread failures often
	// indicate a faulty check. Those instances are still reported as critical. A threshold of 0
	// disables this behavior.
	ProtectThreshold float64
	// LBPolicy is the load-balancing policy, one of LBPolicies. If empty, clients choose their own.
	LBPolicy string
	// Affinity names the input that the "ring" and "maglev" policies hash to choose an instance,
	// such as a request header.
	Affinity string
	// ExternalName is an external host name, without a trailing dot, that DNS returns as the
	// service's CNAME.
	ExternalName string
	// Aliases are further names of the service in DNS, relative to the zone: "db" is
	// db.muster.internal.
	Aliases []string
	// EmptyAnswer selects the DNS response when no instance is serving: "nodata" (the default), or
	// "nxdomain" as in Kubernetes and Consul.
	EmptyAnswer string
	// MaxAnswers bounds the address, SRV and PTR records in one DNS answer; 0 takes the server's
	// defaults.
	MaxAnswers uint32
	// MaxAddresses, if not 0, replaces MaxAnswers for A and AAAA records. A value of 1 keeps
	// clients that sort addresses, such as glibc, from overriding priorities and weights.
	MaxAddresses uint32
	// BestPriorityOnly keeps the Go balancer from trying a standby when it cannot reach a primary
	// that still gets traffic. Other lookups return only the best priority in any case.
	BestPriorityOnly bool
	// Failover lists, in order of preference, the linked data centres that take the service's
	// traffic while too few local instances are healthy.
	Failover []string
	// FailoverBelow is the fraction of healthy instances, from 0 to 1, below which failover begins.
	// If it is 0, failover begins when no instance is healthy.
	FailoverBelow float64
	// MinHealthy is the number of healthy instances that the service should have. Fewer are reported as
	// a problem, however the others left, and failing instances beyond it are not. It changes no lookup.
	MinHealthy uint32
	// Meta holds arbitrary key-value pairs.
	Meta map[string]string
	// By, Reason and AtUnixMS are the author, reason and time (in Unix milliseconds) of the last
	// change.
	By, Reason string
	AtUnixMS   int64

	// unknown holds the unknown fields, so that rewriting the policy preserves them.
	unknown string
}

// DefaultDNSTTL is the TTL, in seconds, of DNS answers for a service without a DNSTTL.
const DefaultDNSTTL = 5

// DNSTTLHint returns the TTL, in seconds, with which cached answers expire before a drain of the
// given length ends. It allows a second for the drain to reach the DNS servers. It returns 0 if the
// default TTL is short enough.
func DNSTTLHint(drain time.Duration) uint32 {
	if drain >= (DefaultDNSTTL+1)*time.Second {
		return 0
	}
	return uint32(max(drain/time.Second-1, 1))
}

// The values of Service.EmptyAnswer.
const (
	EmptyAnswerNoData   = "nodata"
	EmptyAnswerNXDomain = "nxdomain"
)

// LBPolicies lists the valid values of Service.LBPolicy:
//
//   - "p2c": the faster of two random instances ("power of two choices")
//   - "rr" and "wrr": round robin and weighted round robin
//   - "least": the instance with the fewest requests
//   - "ring" and "maglev": two kinds of consistent hashing
//   - "random": a random instance
var LBPolicies = []string{"p2c", "rr", "wrr", "least", "ring", "maglev", "random"}

// MaxAliases is the maximum number of entries in Service.Aliases.
const MaxAliases = 16

// KeepUnknown copies the unrecognized fields of the service old into s. It does nothing if s
// already has unrecognized fields.
func (s *Service) KeepUnknown(old *Service) {
	s.unknown = cmp.Or(s.unknown, old.unknown)
}

// Validate reports all invalid fields of the policy.
func (s *Service) Validate() error {
	var p problems
	p.name("ns", s.NS)
	p.name("name", s.Name)
	if s.DNSTTL > 1<<31-1 {
		p.add("dns_ttl", fmt.Sprintf("%d is out of range", s.DNSTTL), "use at most 2147483647 seconds")
	}
	if !(s.ProtectThreshold >= 0 && s.ProtectThreshold <= 1) {
		p.add("protect_threshold", fmt.Sprintf("%v is out of range", s.ProtectThreshold), "use a fraction from 0 to 1, such as 0.3")
	}
	p.failover(s)
	p.oneOf("lb_policy", s.LBPolicy, LBPolicies...)
	p.text("affinity", s.Affinity, MaxText)
	if s.ExternalName != "" {
		if problem, remedy := checkAddr(s.ExternalName); problem != "" {
			p.add("external_name", problem, remedy)
		} else if _, isIP := (&Endpoint{Addr: s.ExternalName}).IP(); isIP {
			p.add("external_name", fmt.Sprintf("%q is an address", s.ExternalName), "specify a host name, or register an instance with the address")
		}
	}
	if len(s.Aliases) > MaxAliases {
		p.add("aliases", fmt.Sprintf("has %d names", len(s.Aliases)), fmt.Sprintf("use at most %d", MaxAliases))
	}
	for k, alias := range s.Aliases {
		p.alias(fmt.Sprintf("aliases[%d]", k), alias)
	}
	p.oneOf("empty_answer", s.EmptyAnswer, EmptyAnswerNoData, EmptyAnswerNXDomain)
	p.meta("meta", s.Meta)
	p.text("by", s.By, MaxText)
	p.text("reason", s.Reason, MaxText)
	return p.err()
}

// maxFailover is the maximum number of entries in Service.Failover.
const maxFailover = 16

func (p *problems) failover(s *Service) {
	if !(s.FailoverBelow >= 0 && s.FailoverBelow <= 1) {
		p.add("failover_below", fmt.Sprintf("%v is out of range", s.FailoverBelow), "use a fraction from 0 to 1, such as 0.3")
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

// ParseDC validates a data centre name, which is one DNS label, and returns it in lower case.
func ParseDC(s string) (string, error) {
	var p problems
	s = strings.ToLower(s)
	p.dc("data centre", s)
	return s, p.err()
}

// dc validates a data centre name. It rejects a few more reserved labels than the other name checks
// do, because Consul-style DNS names put the data centre directly below the zone.
func (p *problems) dc(field, v string) {
	if v == "service" || v == "dns" || v == "dns-version" {
		p.add(field, fmt.Sprintf("%q is a reserved word in DNS names", v), "choose another name")
	}
	p.name(field, v)
}

// oneOf checks that v is empty or one of the known values.
func (p *problems) oneOf(field, v string, known ...string) {
	if v != "" && !slices.Contains(known, v) {
		p.add(field, fmt.Sprintf("%q is unknown", clip(v)), "use "+strings.Join(known, ", "))
	}
}

// alias validates a service alias, which is a DNS name relative to the zone. The alias must not end
// in a reserved label.
func (p *problems) alias(field, v string) {
	labels := strings.Split(v, ".")
	if len(v) > MaxFQDN/2 {
		p.add(field, fmt.Sprintf("has %d characters", len(v)), fmt.Sprintf("use at most %d", MaxFQDN/2))
		return
	}
	for _, l := range labels {
		if !isName(l) {
			p.add(field, fmt.Sprintf("%q is not a valid name relative to the DNS zone", clip(v)), "use lower-case labels separated by dots, without the zone, such as db or db.prod")
			return
		}
	}
	if last := labels[len(labels)-1]; isReserved(last) || last == "dns" || last == "ns" || last == "dns-version" {
		p.add(field, fmt.Sprintf("%q ends in %q, which is a reserved word in DNS names", clip(v), last), "choose another name")
	}
}
