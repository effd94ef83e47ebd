package dnsserver

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/dnsserver/answer"
	"github.com/musterhq/muster/dnsserver/forward"
)

// A forwardedQuery is a query that needs a reply from an upstream resolver.
type forwardedQuery struct {
	q        query
	question forward.Question
	tcp      bool
	counters *counters
	// partial holds the local CNAMEs of the answer, or nil if the whole query is forwarded.
	partial []byte
}

// shouldForward reports whether the client requested recursion and may use forwarding.
func (r *responder) shouldForward() bool {
	return r.forward != nil && r.trusted && r.q.msg[2]&0x01 != 0
}

// raFlag returns the Recursion Available bit if this client may use forwarding.
func (r *responder) raFlag() byte {
	if r.forward != nil && r.trusted {
		return 0x80
	}
	return 0
}

// serveExternal forwards or refuses a query for a name that the server is not authoritative for.
func (r *responder) serveExternal(out []byte) int {
	if !r.shouldForward() {
		return r.replyEmpty(out, dns.RcodeRefused, dns.ExtendedErrorCodeNotAuthoritative, "")
	}
	if r.recordsPending() {
		return r.refuseUnreadRecords(out)
	}
	q := &r.q
	question := forward.Question{
		Name: string(r.key[:len(q.name)]), Type: q.qtype, DNSSEC: q.do, Unchecked: q.msg[3]&0x10 != 0,
	}
	if known := r.forward.Known(question); known != nil {
		r.counters.count(q.qtype, int(known.Rcode))
		return q.relay(out, known, r.now, q.limit(r.tcp))
	}
	r.prepareForward(question, nil)
	return 0
}

// completeUpstream handles a local answer e that must be completed with the records of an external
// name, such as a CNAME target. It prepares a query that asks the upstream resolvers for that name.
func (r *responder) completeUpstream(out []byte, e *entry) int {
	if e.an == 0 {
		return r.serveExternal(out)
	}
	if r.recordsPending() {
		return r.refuseUnreadRecords(out)
	}
	n := r.writeEntry(out, e)
	target := make([]byte, maxName)
	end, err := dns.PackDomainName(e.outside, target, 0, nil, false)
	if n == 0 || err != nil {
		return n
	}
	r.prepareForward(forward.Question{Name: string(appendLower(nil, target[:end])), Type: r.q.qtype, DNSSEC: r.q.do}, out[:n])
	return 0
}

// prepareForward stores the query to forward in r.forwarded.
func (r *responder) prepareForward(question forward.Question, partial []byte) {
	r.forwarded = &forwardedQuery{q: r.q.clone(), question: question, tcp: r.tcp, counters: r.counters, partial: slices.Clone(partial)}
}

// replyBusy writes SERVFAIL for a query that exceeds the limit on forwarded queries.
func (r *responder) replyBusy(out []byte) int {
	return r.replyEmpty(out, dns.RcodeServerFailure, dns.ExtendedErrorCodeNetworkError, "too many queries are waiting for upstream resolvers")
}

// reply returns the message for the client, given the upstream's reply.
func (e *forwardedQuery) reply(upstream *forward.Reply) []byte {
	limit := e.q.limit(e.tcp)
	out := make([]byte, limit)
	n := 0
	if e.partial != nil {
		n = e.join(out, upstream)
	} else {
		e.counters.count(e.q.qtype, int(upstream.Rcode))
		n = e.q.relay(out, upstream, time.Now(), limit)
	}
	return out[:n]
}

// relay writes an upstream reply to out and returns its length. If the reply exceeds limit, relay
// omits all records and sets TC, so that the client retries over TCP.
func (q *query) relay(out []byte, upstream *forward.Reply, now time.Time, limit int) int {
	clear(out[:answer.HeaderSize])
	copy(out, q.msg[:2])
	out[2] = 0x80 | q.msg[2]&0x01                  // set the QR bit; copy the query's RD bit
	out[3] = 0x80 | q.msg[3]&0x10 | upstream.Rcode // set the RA bit; copy the query's CD bit
	if upstream.Authentic && q.do {
		out[3] |= 0x20
	}
	out[5] = 1
	off := answer.HeaderSize + copy(out[answer.HeaderSize:], q.msg[answer.HeaderSize:q.end])
	room := limit
	if q.edns {
		room -= optRoom
	}
	additional := upstream.Additional
	if off+upstream.Len() <= room {
		off = len(upstream.Append(out[:off], now))
		binary.BigEndian.PutUint16(out[6:], upstream.Answers)
		binary.BigEndian.PutUint16(out[8:], upstream.Authority)
	} else {
		out[2] |= 0x02
		additional = 0
	}
	if q.edns {
		ede := uint16(0)
		if upstream.Stale {
			ede = dns.ExtendedErrorCodeStaleAnswer
		}
		off = q.putOPT(out, off, 0, ede, "")
		additional++
	}
	binary.BigEndian.PutUint16(out[10:], additional)
	return off
}

// join writes a reply that contains the local CNAME records followed by the upstream's records. It
// returns the length of the reply.
func (e *forwardedQuery) join(out []byte, upstream *forward.Reply) int {
	n := copy(out, e.partial)
	var ours, rest dns.Msg
	end := query{msg: make([]byte, answer.HeaderSize, answer.HeaderSize+len(e.question.Name)+4)}
	end.msg = append(end.msg, e.question.Name...)
	end.msg = binary.BigEndian.AppendUint16(end.msg, e.question.Type)
	end.msg = binary.BigEndian.AppendUint16(end.msg, dns.ClassINET)
	end.end = len(end.msg)
	whole := make([]byte, maxTCP)
	whole = whole[:end.relay(whole, upstream, time.Now(), maxTCP)]
	if ours.Unpack(e.partial) != nil || rest.Unpack(whole) != nil {
		return n
	}
	ours.Rcode = rest.Rcode
	ours.Answer, ours.Ns, ours.Compress = append(ours.Answer, rest.Answer...), rest.Ns, true
	ours.Truncate(len(out))
	if msg, err := ours.Pack(); err == nil && len(msg) <= len(out) {
		n = copy(out, msg)
	}
	return n
}
