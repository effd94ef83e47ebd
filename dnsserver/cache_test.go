package dnsserver

import (
	"fmt"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

func TestOnlyRandomSelectionsAreRedrawn(t *testing.T) {
	hosts := makeInstances("hosts", 2, false)
	hosts[0].Endpoints[0].Addr, hosts[1].Endpoints[0].Addr = "a.example", "b.example"
	snap := catalog.NewSnapshot(7, append(makeInstances("web", 2, false), hosts...)...)
	for _, c := range []struct {
		name           string
		qtype          uint16
		tcp            bool
		built, replies int
	}{
		{"hosts.svc", dns.TypeA, false, 9, 2},
		{"web.svc", dns.TypeSRV, false, 8, 2},
		{"web.svc", dns.TypeSRV, true, 1, 1},
		{"web.svc", dns.TypeA, false, 1, 2},
		{"i0000._http._tcp.web.svc", dns.TypeSRV, false, 1, 1},
	} {
		r, msg, out, seen := newTestResponder(t, sourceOf(snap), c.tcp), packed(t, c.name+zone, c.qtype), make([]byte, maxTCP), map[string]bool{}
		for range 8*(redrawAfter+1) + 1 {
			r.gen++ // simulate changes to other services
			seen[string(out[:r.serve(client, msg, out)])] = true
		}
		if built := r.counters.built.Load(); int(built) != c.built || len(seen) != c.replies {
			t.Errorf("%+v: built %d times, %d different replies", c, built, len(seen))
		}
	}
}

func TestCachedAnswerRespectsEachClientsSizeLimit(t *testing.T) {
	src := sourceOf(catalog.NewSnapshot(7, makeInstances("web", 80, false)...).WithPolicy(registry.Service{
		NS: "default", Name: "web", MaxAnswers: 80,
	}))
	for qtype, built := range map[uint16]uint64{dns.TypeA: 2, dns.TypeSRV: 4} {
		r := newTestResponder(t, src, false)
		for _, opts := range [][]opt{{edns(700)}, nil, {edns(1232)}, {edns(700)}, {edns(1232)}, nil} {
			msg := packed(t, web, qtype, opts...)
			if got, want := r.ask(t, msg), newTestResponder(t, src, false).ask(t, msg); len(got.Answer) != len(want.Answer) {
				t.Errorf("type %d: %d answers, and %d without a cache", qtype, len(got.Answer), len(want.Answer))
			}
		}
		if m := r.ask(t, packed(t, web, 256+qtype)); len(m.Answer) > 0 || r.counters.built.Load() != built+1 || r.counters.truncated.Load() != 6 {
			t.Errorf("type %d: %d built, %d truncated, %d answers for another type", qtype, r.counters.built.Load(), r.counters.truncated.Load(), len(m.Answer))
		}
	}

	// The text that reports a stale answer's age is omitted if it does not fit into the response.
	src.stale.Store(int64(time.Hour))
	r, out := newTestResponder(t, src, false), make([]byte, maxUDP)
	for size := 600; size < 616; size++ {
		if n := r.serve(client, packed(t, web, dns.TypeA, edns(uint16(size)), cookie("0102030405060708")), out); n > size || n <= size-16 {
			t.Errorf("%d bytes for a client that takes %d", n, size)
		}
	}
}

func TestCacheReplacesEntriesAndNegativesEvictNoPositives(t *testing.T) {
	c, key := newCache(1000), []byte("k")
	for i, e := range []*entry{{an: 1, body: key}, {an: 1}, {}, {an: 1}} {
		c.put(key, e)
		if c.get(key) != e || len(c.positive)+len(c.negative) != 1 || c.bytes != int(e.an)*e.cost("k") {
			t.Fatalf("after entry %d: %+v", i, c)
		}
	}
	c.put([]byte("big"), &entry{an: 1, body: make([]byte, 1000)})
	if c.get(key) == nil || len(c.positive) != 1 {
		t.Errorf("after an entry that is too large: %+v", c)
	}
	r := newTestResponder(t, sourceOf(catalog.NewSnapshot(7, makeInstances("web", 1, false)...)), false)
	for range 2 {
		r.ask(t, packed(t, web, dns.TypeA))
		r.ask(t, packed(t, web, dns.TypeSRV))
		for i := range maxNegative + 1 {
			r.cache.put(fmt.Append(nil, i), &entry{})
		}
	}
	if n := r.counters.built.Load(); n != 2 {
		t.Errorf("two answers were built %d times", n)
	}
}

func TestRandomSelectionIsRedrawnEachSecond(t *testing.T) {
	hosts := makeInstances("hosts", 2, false)
	hosts[0].Endpoints[0].Addr, hosts[1].Endpoints[0].Addr = "a.example", "b.example"
	r := newTestResponder(t, sourceOf(catalog.NewSnapshot(7, hosts...)), false)
	msg, out, seen := packed(t, "hosts.svc"+zone, dns.TypeA), make([]byte, maxTCP), map[string]bool{}
	for range 60 {
		r.second++
		seen[string(out[:r.serve(client, msg, out)])] = true
	}
	if len(seen) != 2 {
		t.Errorf("a query each second got %d of the 2 host names", len(seen))
	}
}
