package dnsserver

import (
	"slices"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
)

func TestSmallestHintLowersOnlyTheDefaultTTL(t *testing.T) {
	all := slices.Concat(makeInstances("web", 3, false), makeInstances("db", 1, false), makeInstances("slow", 1, false))
	all[0].DNSTTLHint, all[1].DNSTTLHint, all[4].DNSTTLHint = 3, 2, 60
	for _, c := range []struct {
		name         string
		qtype        uint16
		server       time.Duration
		policy, want uint32
	}{
		{name: "web.svc", qtype: dns.TypeA, want: 2},
		{name: "_http._tcp.web.svc", qtype: dns.TypeSRV, want: 2},
		{name: "web.service", qtype: dns.TypeSRV, want: 2},
		{name: "i0002.web.default.svc", qtype: dns.TypeA, want: 2},
		{name: "web.svc", qtype: dns.TypeA, server: 5 * time.Second, want: 5},
		{name: "web.svc", qtype: dns.TypeA, policy: 5, want: 5},
		{name: "web.svc", qtype: dns.TypeAAAA, want: 2}, // a negative answer
		{name: "db.svc", qtype: dns.TypeA, want: 5},
		{name: "slow.svc", qtype: dns.TypeA, want: 5},
	} {
		snap := catalog.NewSnapshot(7, all...).
			WithPolicy(registry.Service{NS: "default", Name: "web", DNSTTL: c.policy})
		s := open(t, Config{Source: sourceOf(snap), TTL: c.server, Loops: 1})
		m := exchange(t, dial(t, "udp", s), packed(t, c.name+zone, c.qtype))
		got := slices.Concat(m.Answer, m.Ns, m.Extra)
		if len(got) == 0 || slices.ContainsFunc(got, func(rr dns.RR) bool { return rr.Header().Ttl != c.want }) {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestSRVTargetResolvesWhileItsInstanceDrainsItself(t *testing.T) {
	all := makeInstances("web", 3, true)
	all[0].State, all[1].State = registry.StateDraining, registry.StateStarting
	all[2].State, all[2].Consul = registry.StateDraining, consuldef.Service{Maintenance: "new disk"}.Encode()
	r := newTestResponder(t, sourceOf(catalog.NewSnapshot(7, all...)), false)
	for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
		for name, want := range map[string]int{
			"i0000.web.default.svc": 1, "i0001.web.default.svc": 0, "i0002.web.default.svc": 0, "web.svc": 0,
		} {
			if got := r.ask(t, packed(t, name+zone, qtype)).Answer; len(got) != want {
				t.Errorf("%s: got %v, want %d records", name, got, want)
			}
		}
	}
}
