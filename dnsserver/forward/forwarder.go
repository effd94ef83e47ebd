package forward

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/miekg/dns"
	"golang.org/x/sync/singleflight"

	"github.com/musterhq/muster/internal/base/chanutil"
)

const (
	// maxEntries and maxBody limit the cache to about 40 MB.
	maxEntries = 10000
	maxBody    = 4096
	// maxWaiting limits the questions in flight.
	maxWaiting = 1000
	// upstreamTimeout is the timeout for one upstream server. clientTimeout is how long a client
	// waits for a fresh answer before it is given a stale one, if there is one (RFC 8767, section
	// 5).
	upstreamTimeout = 2 * time.Second
	clientTimeout   = 1800 * time.Millisecond
	udpSize         = 1232
)

// A Forwarder sends queries to upstream resolvers and caches their replies.
type Forwarder struct {
	upstreams  []string
	log        *slog.Logger
	now        func() time.Time
	staleAfter time.Duration // clientTimeout, except in tests

	mu      sync.Mutex // makes the check and update in cacheReply atomic
	cache   *lru.Cache[string, *Reply]
	flights singleflight.Group
	// preferred is the index of the upstream that answered last.
	preferred atomic.Int32
	forwarded atomic.Uint64
	failed    atomic.Uint64

	waiting chan struct{}
	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup
}

// New returns a Forwarder for the given upstreams. There must be at least one.
func New(upstreams []netip.AddrPort, log *slog.Logger) (*Forwarder, error) {
	if len(upstreams) == 0 {
		return nil, fmt.Errorf("forward: no upstream resolvers: specify at least one")
	}
	cache, err := lru.New[string, *Reply](maxEntries)
	if err != nil {
		return nil, err
	}
	f := &Forwarder{log: log, now: time.Now, staleAfter: clientTimeout, cache: cache, waiting: make(chan struct{}, maxWaiting)}
	for _, u := range upstreams {
		f.upstreams = append(f.upstreams, u.String())
	}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	return f, nil
}

// Stop cancels current and future exchanges. Waiting callers get a stale answer or SERVFAIL.
func (f *Forwarder) Stop() { f.cancel() }

// Close calls Stop and waits for the goroutines that [Forwarder.Go] started. That method must not
// be called after Close.
func (f *Forwarder) Close() {
	f.cancel()
	f.wg.Wait()
}

// Counts returns the number of questions sent upstream, and how many of them no upstream answered.
func (f *Forwarder) Counts() (asked, failed uint64) { return f.forwarded.Load(), f.failed.Load() }

// Known returns the reply to q if it is cached or q is a special name. Otherwise it returns nil.
func (f *Forwarder) Known(q Question) *Reply {
	now := f.now()
	if r, ok := f.cache.Get(q.key()); ok && r.fresh(now) {
		return r
	}
	return specialReply(q, now)
}

// Go resolves q in a new goroutine and passes the reply to done. If too many questions are in
// flight, it does nothing and returns false.
func (f *Forwarder) Go(q Question, done func(*Reply)) bool {
	if !chanutil.TryAcquire(f.waiting) {
		return false
	}
	f.wg.Go(func() {
		defer func() { <-f.waiting }()
		done(f.Ask(q))
	})
	return true
}

// Ask resolves q and returns the reply, which is never nil. A failure is reported as SERVFAIL.
func (f *Forwarder) Ask(q Question) *Reply {
	if r := f.Known(q); r != nil {
		return r
	}
	key := q.key()
	r, _, _ := f.flights.Do(key, func() (any, error) {
		if f.stale(key) == nil {
			return f.refresh(q, key), nil
		}
		renewed := make(chan *Reply, 1)
		f.wg.Go(func() { renewed <- f.refresh(q, key) })
		select {
		case r := <-renewed:
			return r, nil
		case <-time.After(f.staleAfter):
			r := f.fallback(key)
			// Cache the fallback reply, so that later clients do not have to wait. The refresh is
			// still running and will replace that reply.
			f.cacheReply(key, r)
			return r, nil
		}
	})
	return r.(*Reply)
}

// refresh queries the upstreams and caches the result.
func (f *Forwarder) refresh(q Question, key string) *Reply {
	r, err := f.exchange(q)
	if err != nil {
		f.failed.Add(1)
		f.log.Debug("no resolver answered", "type", dns.TypeToString[q.Type], "error", err)
		r = f.fallback(key)
	}
	f.cacheReply(key, r)
	return r
}

// cacheReply caches r, unless it is too large or the cache holds a more recent reply.
func (f *Forwarder) cacheReply(key string, r *Reply) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if have, ok := f.cache.Peek(key); len(r.body) <= maxBody && (!ok || !have.received.After(r.received)) {
		f.cache.Add(key, r)
	}
}

// stale returns the cached positive reply for key if it is younger than maxStale, or nil.
func (f *Forwarder) stale(key string) *Reply {
	if old, ok := f.cache.Peek(key); ok && !old.negative && f.now().Sub(old.received) < maxStale {
		return old
	}
	return nil
}

// fallback returns the reply to use when no upstream responds: a stale answer or SERVFAIL.
func (f *Forwarder) fallback(key string) *Reply {
	now := f.now()
	if old := f.stale(key); old != nil {
		again := *old
		again.Stale, again.cached, again.ttl = true, now, staleTTL
		return &again
	}
	return &Reply{Rcode: dns.RcodeServerFailure, negative: true, received: now, cached: now, ttl: failureTTL}
}

// exchange queries the upstreams in turn until one answers.
func (f *Forwarder) exchange(q Question) (*Reply, error) {
	name, _, err := dns.UnpackDomainName([]byte(q.Name), 0)
	if err != nil {
		return nil, err
	}
	f.forwarded.Add(1)
	first := int(f.preferred.Load())
	for i := range f.upstreams {
		at := (first + i) % len(f.upstreams)
		var r *Reply
		if r, err = f.queryUpstream(f.upstreams[at], name, q); err == nil {
			f.preferred.Store(int32(at))
			return r, nil
		}
	}
	return nil, err
}

func (f *Forwarder) queryUpstream(upstream, name string, q Question) (*Reply, error) {
	m := new(dns.Msg)
	m.SetQuestion(name, q.Type)
	m.CheckingDisabled = q.Unchecked
	m.SetEdns0(udpSize, q.DNSSEC)
	var in *dns.Msg
	for _, network := range []string{"udp", "tcp"} {
		var err error
		if in, err = f.send(network, upstream, m); err != nil {
			return nil, err
		}
		if !in.Truncated {
			break
		}
	}
	if in.Rcode != dns.RcodeSuccess && in.Rcode != dns.RcodeNameError {
		return nil, fmt.Errorf("%s answered %s", upstream, dns.RcodeToString[in.Rcode])
	}
	in.Question = m.Question
	return newReply(in, f.now())
}

// send sends m to one upstream and returns the response. It uses a new source port each time, so
// that an attacker who forges a response must guess both the port and the message ID.
func (f *Forwarder) send(network, upstream string, m *dns.Msg) (*dns.Msg, error) {
	dialer := net.Dialer{Timeout: upstreamTimeout}
	c, err := dialer.DialContext(f.ctx, network, upstream)
	if err != nil {
		return nil, err
	}
	conn := &dns.Conn{Conn: c, UDPSize: udpSize}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(f.ctx, func() { _ = conn.Close() })()
	if err := errors.Join(conn.SetDeadline(time.Now().Add(upstreamTimeout)), conn.WriteMsg(m)); err != nil {
		return nil, err
	}
	for {
		raw, err := conn.ReadMsgHeader(nil)
		switch {
		case errors.Is(err, dns.ErrShortRead):
			continue
		case err != nil:
			return nil, err
		}
		if in := parseResponse(m, raw); in != nil {
			return in, nil
		}
	}
}

// parseResponse returns the parsed message if raw is a response to m, or nil. Other messages may be
// forged or late, so the caller ignores them and keeps waiting (RFC 5452, section 4).
func parseResponse(m *dns.Msg, raw []byte) *dns.Msg {
	if binary.BigEndian.Uint16(raw) != m.Id {
		return nil
	}
	in := new(dns.Msg)
	if err := in.Unpack(raw); err != nil || !in.Response || in.Opcode != m.Opcode {
		return nil
	}
	// Some servers omit the question from error responses.
	if len(in.Question) == 0 && in.Rcode != dns.RcodeSuccess && in.Rcode != dns.RcodeNameError {
		return in
	}
	question := m.Question[0]
	if len(in.Question) != 1 || !strings.EqualFold(in.Question[0].Name, question.Name) || in.Question[0].Qtype != question.Qtype || in.Question[0].Qclass != question.Qclass {
		return nil
	}
	return in
}
