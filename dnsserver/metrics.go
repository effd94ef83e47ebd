package dnsserver

import (
	"strconv"
	"sync/atomic"

	"github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
)

// labelledTypes lists the query types that have their own label value. All others are "other", so
// that clients cannot create unlimited label values.
var labelledTypes = [...]uint16{
	dns.TypeA, dns.TypeAAAA, dns.TypeSRV, dns.TypeTXT, dns.TypeCNAME, dns.TypeNS,
	dns.TypeSOA, dns.TypePTR, dns.TypeANY, dns.TypeHTTPS, dns.TypeMX,
}

const maxRcode = dns.RcodeBadVers

// counters holds the statistics of one responder. It is padded so that the counters of different
// responders never share a cache line.
type counters struct {
	replies                            [len(labelledTypes) + 1][maxRcode + 1]atomic.Uint64
	dropped, truncated, built, limited atomic.Uint64
	unfollowed                         atomic.Uint64
	_                                  [64]byte
}

func (c *counters) count(qtype uint16, rcode int) {
	c.replies[typeIndex(qtype)][min(rcode, maxRcode)].Add(1)
}

// Answered returns the number of UDP queries answered with NOERROR or NXDOMAIN so far.
func (s *Server) Answered() (n uint64) {
	for _, c := range s.udpCounters {
		for t := range c.replies {
			n += c.replies[t][dns.RcodeSuccess].Load() + c.replies[t][dns.RcodeNameError].Load()
		}
	}
	return n
}

func typeIndex(qtype uint16) int {
	for i, t := range labelledTypes {
		if t == qtype {
			return i
		}
	}
	return len(labelledTypes)
}

// collector sums the responders' counters when metrics are gathered.
type collector struct {
	s *Server

	responses, truncated, dropped, built *prometheus.Desc
	limited, forwarded, unanswered       *prometheus.Desc
	revision, staleness, connections     *prometheus.Desc
	unfollowed                           *prometheus.Desc
}

func newCollector(s *Server) *collector {
	zone := prometheus.Labels{"zone": s.zone.Origin()}
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("muster_dns_"+name, help, labels, zone)
	}
	return &collector{
		s:           s,
		responses:   desc("responses_total", "Replies sent, by transport, query type and response code.", "proto", "type", "rcode"),
		truncated:   desc("truncated_total", "Replies with the TC bit set, which make the client retry over TCP.", "proto"),
		dropped:     desc("dropped_total", "Messages dropped because they are responses or are shorter than a header.", "proto"),
		built:       desc("answers_built_total", "Answers built from the service index because they were not in the answer cache.", "proto"),
		unfollowed:  desc("not_followed_total", "Queries that got SERVFAIL because the name is not followed and could not be fetched in time.", "proto"),
		limited:     desc("limited_total", "Queries over the rate limit, which were dropped or redirected to TCP."),
		forwarded:   desc("forwarded_total", "Queries forwarded to upstream resolvers."),
		unanswered:  desc("forward_failures_total", "Forwarded queries that no upstream resolver answered."),
		revision:    desc("index_revision", "Revision of the service index, or 0 before the first sync."),
		staleness:   desc("index_staleness_seconds", "Time since the index was last known to be up to date with the store."),
		connections: desc("tcp_connections", "Open TCP connections."),
	}
}

func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.responses, c.truncated, c.dropped, c.built, c.unfollowed, c.limited, c.forwarded, c.unanswered, c.revision, c.staleness, c.connections} {
		ch <- d
	}
}

func (c *collector) Collect(ch chan<- prometheus.Metric) {
	c.collectTransport(ch, "udp", c.s.udpCounters)
	c.collectTransport(ch, "tcp", c.s.tcpCounters)
	limited := uint64(0)
	for _, n := range c.s.udpCounters {
		limited += n.limited.Load()
	}
	ch <- prometheus.MustNewConstMetric(c.limited, prometheus.CounterValue, float64(limited))
	if c.s.forward != nil {
		forwarded, failed := c.s.forward.Counts()
		ch <- prometheus.MustNewConstMetric(c.forwarded, prometheus.CounterValue, float64(forwarded))
		ch <- prometheus.MustNewConstMetric(c.unanswered, prometheus.CounterValue, float64(failed))
	}
	rev := int64(0)
	if snap := c.s.cfg.Source.Snapshot(); snap != nil {
		rev = snap.Rev()
	}
	ch <- prometheus.MustNewConstMetric(c.revision, prometheus.GaugeValue, float64(rev))
	ch <- prometheus.MustNewConstMetric(c.staleness, prometheus.GaugeValue, c.s.cfg.Source.Staleness().Seconds())
	ch <- prometheus.MustNewConstMetric(c.connections, prometheus.GaugeValue, float64(c.s.connections()))
}

func (c *collector) collectTransport(ch chan<- prometheus.Metric, proto string, all []*counters) {
	var truncated, dropped, built, unfollowed uint64
	for _, n := range all {
		truncated += n.truncated.Load()
		dropped += n.dropped.Load()
		built += n.built.Load()
		unfollowed += n.unfollowed.Load()
	}
	ch <- prometheus.MustNewConstMetric(c.truncated, prometheus.CounterValue, float64(truncated), proto)
	ch <- prometheus.MustNewConstMetric(c.dropped, prometheus.CounterValue, float64(dropped), proto)
	ch <- prometheus.MustNewConstMetric(c.built, prometheus.CounterValue, float64(built), proto)
	ch <- prometheus.MustNewConstMetric(c.unfollowed, prometheus.CounterValue, float64(unfollowed), proto)
	for t := range len(labelledTypes) + 1 {
		label := "other"
		if t < len(labelledTypes) {
			label = dns.TypeToString[labelledTypes[t]]
		}
		for rcode := range maxRcode + 1 {
			var sum uint64
			for _, n := range all {
				sum += n.replies[t][rcode].Load()
			}
			if sum > 0 || alwaysExported(rcode) {
				ch <- prometheus.MustNewConstMetric(c.responses, prometheus.CounterValue, float64(sum), proto, label, rcodeLabel(rcode))
			}
		}
	}
}

// alwaysExported reports whether the series for rcode is exported while it is still zero. Without
// the zero sample, rate() would miss the first increment.
func alwaysExported(rcode int) bool {
	switch rcode {
	case dns.RcodeSuccess, dns.RcodeNameError, dns.RcodeServerFailure, dns.RcodeRefused:
		return true
	}
	return false
}

func rcodeLabel(rcode int) string {
	if rcode == dns.RcodeBadVers {
		return "BADVERS" // package dns would return BADSIG, which code 16 means only in TSIG
	}
	if s, ok := dns.RcodeToString[rcode]; ok {
		return s
	}
	return strconv.Itoa(rcode)
}
