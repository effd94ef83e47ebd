package dnsserver

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/dnsserver/answer"
	"github.com/musterhq/muster/dnsserver/forward"
)

// errand is a query whose answer needs another resolver's.
type errand struct {
	q        query
	question forward.Question
	tcp      bool
	counters *counters
	// begun is our part of the answer, CNAMEs that lead outside; nil if all is asked elsewhere.
	begun []byte
}

// recursive reports whether other resolvers are asked for this client, which wants it.
func (r *responder) recursive() bool { return r.forward != nil && r.own && r.q.msg[2]&0x01 != 0 }

// available is the bit RA, for who may have others asked.
func (r *responder) available() byte {
	if r.forward != nil && r.own {
		return 0x80
	}
	return 0
}

// foreign answers for a name that isn't ours.
func (r *responder) foreign(out []byte) int {
	if !r.recursive() {
		return r.refuse(out, dns.RcodeRefused, dns.ExtendedErrorCodeNotAuthoritative, "")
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
	r.send(question, nil)
	return 0
}

// complete answers what ends outside.
func (r *responder) complete(out []byte, e *entry) int {
	if e.an == 0 {
		return r.foreign(out)
	}
	if r.recordsPending() {
		return r.refuseUnreadRecords(out)
	}
	n := r.copyOut(out, e)
	target := make([]byte, maxName)
	end, err := dns.PackDomainName(e.outside, target, 0, nil, false)
	if n == 0 || err != nil {
		return n
	}
	r.send(forward.Question{Name: string(lower(nil, target[:end])), Type: r.q.qtype, DNSSEC: r.q.do}, out[:n])
	return 0
}

// send leaves an errand. What it holds outlives the query's buffer.
func (r *responder) send(question forward.Question, begun []byte) {
	e := &errand{q: r.q, question: question, tcp: r.tcp, counters: r.counters, begun: slices.Clone(begun)}
	e.q.msg = slices.Clone(r.q.msg)
	e.q.name = e.q.msg[answer.HeaderSize : answer.HeaderSize+len(r.q.name)]
	r.errand = e
}

// busy answers a query whose errand nobody can run.
func (r *responder) busy(out []byte) int {
	return r.refuse(out, dns.RcodeServerFailure, dns.ExtendedErrorCodeNetworkError, "too many questions wait for other resolvers")
}

// reply is the message for the client once another resolver has answered.
func (e *errand) reply(theirs *forward.Reply) []byte {
	limit := e.q.limit(e.tcp)
	out := make([]byte, limit)
	n := 0
	if e.begun != nil {
		n = e.join(out, theirs)
	} else {
		e.counters.count(e.q.qtype, int(theirs.Rcode))
		n = e.q.relay(out, theirs, time.Now(), limit)
	}
	return out[:n]
}

// relay writes another resolver's answer. What is longer than limit is left out wholly, for the client to ask again over TCP.
func (q *query) relay(out []byte, theirs *forward.Reply, now time.Time, limit int) int {
	clear(out[:answer.HeaderSize])
	copy(out, q.msg[:2])
	out[2] = 0x80 | q.msg[2]&0x01                // QR, RD as asked
	out[3] = 0x80 | q.msg[3]&0x10 | theirs.Rcode // RA, CD as asked
	if theirs.Authentic && q.do {
		out[3] |= 0x20
	}
	out[5] = 1
	off := answer.HeaderSize + copy(out[answer.HeaderSize:], q.msg[answer.HeaderSize:q.end])
	room := limit
	if q.edns {
		room -= optRoom
	}
	additional := theirs.Additional
	if off+theirs.Len() <= room {
		off = len(theirs.Append(out[:off], now))
		binary.BigEndian.PutUint16(out[6:], theirs.Answers)
		binary.BigEndian.PutUint16(out[8:], theirs.Authority)
	} else {
		out[2] |= 0x02
		additional = 0
	}
	if q.edns {
		ede := uint16(0)
		if theirs.Stale {
			ede = dns.ExtendedErrorCodeStaleAnswer
		}
		off = q.putOPT(out, off, 0, ede, "")
		additional++
	}
	binary.BigEndian.PutUint16(out[10:], additional)
	return off
}

// join writes our CNAMEs and what lies at their end.
func (e *errand) join(out []byte, theirs *forward.Reply) int {
	n := copy(out, e.begun)
	var ours, rest dns.Msg
	end := query{msg: make([]byte, answer.HeaderSize, answer.HeaderSize+len(e.question.Name)+4)}
	end.msg = append(end.msg, e.question.Name...)
	end.msg = binary.BigEndian.AppendUint16(end.msg, e.question.Type)
	end.msg = binary.BigEndian.AppendUint16(end.msg, dns.ClassINET)
	end.end = len(end.msg)
	whole := make([]byte, maxTCP)
	whole = whole[:end.relay(whole, theirs, time.Now(), maxTCP)]
	if ours.Unpack(e.begun) != nil || rest.Unpack(whole) != nil {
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
