package forward

import (
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

const (
	maxTTL      = time.Hour
	maxNegative = 30 * time.Second
	failureTTL  = 5 * time.Second
	// staleTTL is the TTL of stale answers, and the delay before the next refresh (RFC 8767).
	staleTTL = 30 * time.Second
	maxStale = 24 * time.Hour
	// headerSize is the length of a message header.
	headerSize = 12
)

// A Question is a DNS question of class IN.
type Question struct {
	// Name is in wire form and lower case.
	Name string
	Type uint16
	// DNSSEC requests signatures (the DO bit). Unchecked disables validation (the CD bit).
	DNSSEC, Unchecked bool
}

func (q Question) key() string {
	flags := byte(0)
	if q.DNSSEC {
		flags |= 1
	}
	if q.Unchecked {
		flags |= 2
	}
	return q.Name + string([]byte{byte(q.Type >> 8), byte(q.Type), flags})
}

// A Reply holds an upstream's response, or indicates that no upstream responded. It is immutable.
type Reply struct {
	Rcode uint8
	// Authentic reports whether the upstream validated the answer.
	Authentic bool
	// Stale reports whether the answer is older than its TTL.
	Stale bool
	// Answers, Authority and Additional count the records that Append writes, in this order.
	Answers, Authority, Additional uint16

	body     []byte
	ttls     []int // offsets of the TTL fields in body
	negative bool
	received time.Time // when the upstream responded
	cached   time.Time // start of the ttl period
	ttl      time.Duration
}

// Append appends the reply's records to dst, with their TTLs reduced by the reply's age. dst must
// end with the question section, because the records' names may point into it.
func (r *Reply) Append(dst []byte, now time.Time) []byte {
	start := len(dst)
	dst = append(dst, r.body...)
	age := uint32(max(now.Sub(r.received), 0) / time.Second)
	for _, at := range r.ttls {
		ttl := dst[start+at:]
		left := uint32(staleTTL / time.Second)
		if !r.Stale {
			left = binary.BigEndian.Uint32(ttl)
			left -= min(age, left)
		}
		binary.BigEndian.PutUint32(ttl, left)
	}
	return dst
}

// Len returns the number of bytes that Append writes.
func (r *Reply) Len() int { return len(r.body) }

func (r *Reply) fresh(now time.Time) bool { return now.Sub(r.cached) < r.ttl }

// newReply packs an upstream's response into a Reply.
func newReply(m *dns.Msg, now time.Time) (*Reply, error) {
	r := &Reply{Rcode: uint8(m.Rcode), Authentic: m.AuthenticatedData, received: now, cached: now, ttl: maxTTL}
	m.Extra = slices.DeleteFunc(m.Extra, func(rr dns.RR) bool {
		t := rr.Header().Rrtype
		return t == dns.TypeOPT || t == dns.TypeTSIG || t == dns.TypeSIG // hop-by-hop records
	})
	r.negative = m.Rcode != dns.RcodeSuccess || len(m.Answer) == 0
	hasSOA := false
	for i, section := range [][]dns.RR{m.Answer, m.Ns, m.Extra} {
		for _, rr := range section {
			h := rr.Header()
			h.Ttl = min(h.Ttl, uint32(maxTTL/time.Second))
			// an SOA in the authority section marks a negative answer
			if soa, ok := rr.(*dns.SOA); ok && i == 1 {
				h.Ttl = min(h.Ttl, soa.Minttl, uint32(maxNegative/time.Second))
				r.negative, hasSOA = true, true
			}
			r.ttl = min(r.ttl, time.Duration(h.Ttl)*time.Second)
		}
	}
	if r.negative && !hasSOA {
		r.ttl = 0 // a negative answer without an SOA is not cached (RFC 2308 section 5)
	}
	m.Compress = true
	msg, err := m.Pack()
	if err != nil {
		return nil, err
	}
	r.Answers, r.Authority, r.Additional = uint16(len(m.Answer)), uint16(len(m.Ns)), uint16(len(m.Extra))
	_, off, err := dns.UnpackDomainName(msg, headerSize)
	if err != nil {
		return nil, err
	}
	start := off + 4
	r.body = msg[start:]
	for off = start; off < len(msg); {
		rr, next, err := dns.UnpackRR(msg, off)
		if err != nil {
			return nil, err
		}
		if next <= off {
			return nil, errors.New("malformed record in the upstream's reply")
		}
		off = next
		r.ttls = append(r.ttls, next-int(rr.Header().Rdlength)-6-start)
	}
	return r, nil
}

// specialReply returns the fixed reply for a special-use name, or nil for any other name.
func specialReply(q Question, now time.Time) *Reply {
	name, _, err := dns.UnpackDomainName([]byte(q.Name), 0)
	if err != nil {
		return nil
	}
	m := new(dns.Msg)
	m.SetQuestion(name, q.Type)
	h := dns.RR_Header{Name: name, Rrtype: q.Type, Class: dns.ClassINET, Ttl: uint32(maxTTL / time.Second)}
	switch top := name[strings.LastIndexByte(strings.TrimSuffix(name, "."), '.')+1:]; {
	case top == "invalid." || top == "onion.":
		m.Rcode = dns.RcodeNameError
	case top != "localhost.":
		return nil
	case q.Type == dns.TypeA:
		m.Answer = []dns.RR{&dns.A{Hdr: h, A: net.IPv4(127, 0, 0, 1)}}
	case q.Type == dns.TypeAAAA:
		m.Answer = []dns.RR{&dns.AAAA{Hdr: h, AAAA: net.IPv6loopback}}
	}
	r, err := newReply(m, now)
	if err != nil {
		return nil
	}
	return r
}
