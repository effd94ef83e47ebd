package dnsserver

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// neighbour is a trusted client on another machine.
var neighbour = netip.MustParseAddr("10.9.0.1")

// askPort queries web's http port, a second after the last query. It also returns the reply's size.
func (r *responder) askPort(t *testing.T, from netip.Addr, qtype, size uint16) (*dns.Msg, int) {
	t.Helper()
	r.second++
	m, out := new(dns.Msg), make([]byte, len(r.pack))
	n := r.serve(from, packed(t, "_http._tcp."+web, qtype, edns(size)), out)
	if err := m.Unpack(out[:n]); err != nil {
		t.Fatal(err)
	}
	return m, n
}

func webWithLimit(n int, limit uint32) Source {
	policy := registry.Service{NS: "default", Name: "web", MaxAnswers: limit}
	return sourceOf(catalog.NewSnapshot(7, makeInstances("web", n, false)...).WithPolicy(policy))
}

func TestOnlyLoopbackGetsLargeReplies(t *testing.T) {
	r := newTestResponder(t, webWithLimit(200, 200), false)
	for _, size := range []uint16{8192, 2000, 65535, 1232, 700, 4096, 8192} {
		for from, most := range map[netip.Addr]uint16{client: 8192, netip.IPv6Loopback(): 8192, neighbour: 1232} {
			want := int(min(size, most))
			if m, n := r.askPort(t, from, dns.TypeSRV, size); n > want || n < want-100 || !m.Truncated {
				t.Errorf("%v offers %d: got %d bytes and TC %t, want nearly %d", from, size, n, m.Truncated, want)
			}
		}
	}
}

func TestOnlyTheDefaultLimitTruncates(t *testing.T) {
	for _, c := range []struct {
		qtype              uint16
		instances, want    int
		limit              uint32
		truncated, rotates bool
	}{
		{qtype: dns.TypeSRV, instances: 64, want: 64},
		{qtype: dns.TypeSRV, instances: 65, want: 64, truncated: true},
		{qtype: dns.TypeSRV, instances: 100, limit: 100, want: 100},
		{qtype: dns.TypeSRV, instances: 100, limit: 64, want: 64, rotates: true},
		{qtype: dns.TypePTR, instances: 100, want: 64, truncated: true, rotates: true},
	} {
		r := newTestResponder(t, webWithLimit(c.instances, c.limit), false)
		var seen []dns.RR
		for range 4 {
			m, _ := r.askPort(t, client, c.qtype, 8192)
			if len(m.Answer) != c.want || m.Truncated != c.truncated {
				t.Fatalf("%+v: got %d records and TC %t", c, len(m.Answer), m.Truncated)
			}
			seen = append(seen, m.Answer...)
		}
		if n := len(slices.Compact(sortedStrings(seen))); (n > c.want) != c.rotates {
			t.Errorf("%+v: saw %d different records", c, n)
		}
	}
}

func TestSubsetSurvivesChangesAndOtherClients(t *testing.T) {
	all := makeInstances("web", 60, false)
	for _, size := range []uint16{512, 1232, 2000} {
		src := sourceOf(nil)
		r := newTestResponder(t, src, false)
		var last []string
		for removed := range 20 {
			src.snap.Store(catalog.NewSnapshot(7, all[removed:]...))
			r.sync()
			other, _ := r.askPort(t, client.Next(), dns.TypeSRV, size)
			m, _ := r.askPort(t, client, dns.TypeSRV, size)
			got := sortedStrings(m.Answer)
			lost := slices.DeleteFunc(last, func(s string) bool { return slices.Contains(got, s) })
			if len(lost) > 1 || slices.Equal(got, sortedStrings(other.Answer)) {
				t.Fatalf("size %d: got %v, lost %v; another client got %v", size, got, lost, other.Answer)
			}
			last = got
		}
	}
}

func TestSubsetsHonourPriorityAndWeight(t *testing.T) {
	all := makeInstances("web", 400, false)
	for i := range 100 {
		all[i].Weight, all[100+i].Priority, all[200+i].Zero.Weight = 300, 20, true
	}
	r := newTestResponder(t, sourceOf(catalog.NewSnapshot(7, all...)), false)
	byWeight, from := map[uint16]float64{}, neighbour
	for range 200 {
		from = from.Next()
		m, _ := r.askPort(t, from, dns.TypeSRV, 1232)
		for _, rr := range m.Answer {
			srv := rr.(*dns.SRV)
			if srv.Priority == 20 || srv.Weight == 0 {
				t.Fatalf("%v got %v", from, srv)
			}
			byWeight[srv.Weight]++
		}
	}
	if ratio := byWeight[300] / byWeight[100]; ratio < 2.5 || ratio > 3.3 {
		t.Errorf("three times the weight was chosen %.1f times as often", ratio)
	}
	if n := r.counters.built.Load(); n != 1 {
		t.Errorf("the answer was built %d times, want once for all clients", n)
	}
}

func TestServersGiveOneClientDifferentSubsets(t *testing.T) {
	ask := func() []string {
		s := open(t, Config{Source: webWithLimit(100, 0), Loops: 2})
		var seen []dns.RR
		for range 8 { // from different ports, to reach both loops
			seen = append(seen, exchange(t, dial(t, "udp", s), packed(t, web, dns.TypeSRV, edns(4096))).Answer...)
		}
		return slices.Compact(sortedStrings(seen))
	}
	if a, b := ask(), ask(); len(a) != 64 || len(b) != 64 || slices.Equal(a, b) {
		t.Errorf("got %d and %d records, want two different sets of 64", len(a), len(b))
	}
}
