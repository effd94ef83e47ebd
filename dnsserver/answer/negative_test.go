package answer

import (
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

func instanceAt(svc, addr string, hint uint32) registry.Instance {
	return registry.Instance{
		NS: "default", Svc: svc, ID: "a", Tags: []string{"v1"}, DNSTTLHint: hint,
		Endpoints: []registry.Endpoint{{Name: "http", Proto: "tcp", Addr: addr, Port: 80}},
	}
}

func TestNegativeAnswersAboutAServiceEndWithItsRecords(t *testing.T) {
	starting := instanceAt("starting", "10.0.0.2", 2)
	starting.State = registry.StateStarting
	snap := catalog.NewSnapshot(7, starting, instanceAt("web", "10.0.0.1", 2), instanceAt("db", "10.0.0.3", 0),
		instanceAt("pinned", "10.0.0.4", 2), instanceAt("to-node", "h9.node.z", 2),
		instanceAt("to-web", "web.svc.z", 0))
	for _, policy := range []registry.Service{
		{Name: "web", Aliases: []string{"shop"}},
		{Name: "pinned", DNSTTL: 30},
		{Name: "empty"},
		{Name: "empty-brief", DNSTTL: 3},
		{Name: "empty-pinned", DNSTTL: 30},
	} {
		policy.NS = "default"
		snap = snap.WithPolicy(policy)
	}

	configs := []Config{{}, {TTL: 4}, {TTL: 10}, {NegativeTTL: 5}, {NegativeTTL: 9}}
	for _, c := range []struct {
		names []string
		want  []uint32 // for each of configs
	}{
		{
			[]string{
				"web.svc", "b.web.default.svc", "v2.tag.web.svc", "_grpc._tcp.web.svc", "_web._tcp.svc", "shop",
				"web.service", "v2.web.service", "_web._v2.service", "_web._v2", "web.service.dc1", "web.svc.dc1.dc",
				"starting.svc", "a.starting.default.svc", "to-web.svc",
			},
			[]uint32{2, 4, 5, 5, 9},
		},
		{
			[]string{
				"gone.svc", "a.gone.shop.svc", "gone.service", "_gone._tcp", "gone.svc.dc1.dc", "empty.svc",
				"a.empty.default.svc",
			},
			[]uint32{1, 4, 5, 5, 9},
		},
		{[]string{"empty-brief.svc"}, []uint32{3, 3, 3, 5, 9}},
		{[]string{"db.svc", "b.db.default.svc"}, []uint32{5, 4, 5, 5, 9}},
		{
			[]string{
				"pinned.svc", "empty-pinned.svc", "h9.node", "to-node.svc", "www.example.com", "svc", "web.svc.us.dc",
			},
			[]uint32{5, 5, 5, 5, 9},
		},
	} {
		for i, cfg := range configs {
			cfg.Zone = "z"
			z, err := NewZone(cfg)
			if err != nil {
				t.Fatal(err)
			}
			for _, name := range c.names {
				a := z.Build(snap, Question{Name: name + ".z.", Type: dns.TypeAAAA})
				if len(a.Authority) != 1 {
					t.Fatalf("%s: got %s, want a negative answer", name, render(a))
				}
				if soa := a.Authority[0].(*dns.SOA); soa.Hdr.Ttl != c.want[i] || soa.Minttl != c.want[i] {
					t.Errorf("%s with %+v: got %v, want a TTL of %d", name, cfg, soa, c.want[i])
				}
			}
		}
	}
}

func TestNamesForSRVHaveNoCNAME(t *testing.T) {
	snap := catalog.NewSnapshot(7, instanceAt("web", "app.example.org", 0), instanceAt("db", "10.0.0.1", 0)).
		WithPolicy(registry.Service{NS: "default", Name: "mail", ExternalName: "mail.example.org"})
	z, err := NewZone(Config{Zone: "z"})
	if err != nil {
		t.Fatal(err)
	}
	ask := func(name string, qtype uint16) *Answer {
		return z.Build(snap, Question{Name: name + ".z.", Type: qtype})
	}
	hasCNAME := func(a *Answer) bool {
		return len(a.Chain) > 0 || (len(a.Records) > 0 && a.Records[0].Header().Rrtype == dns.TypeCNAME)
	}

	for name, records := range map[string]int{
		"_web._tcp.svc": 1, "_web._v1.svc": 1, "_web._tcp.service": 1, "_web._udp.service": 1, "_web._v1": 1,
		"_web._tcp.service.dc1": 1, "_http._tcp.web.svc": 1, "_mail._tcp.svc": 0, "_mail._tcp.service": 0,
	} {
		for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeCNAME, dns.TypeANY} {
			if a := ask(name, qtype); a.Rcode != dns.RcodeSuccess || hasCNAME(a) {
				t.Errorf("%s %s: got %s, want no CNAME", name, dns.TypeToString[qtype], render(a))
			}
		}
		if a := ask(name, dns.TypeSRV); len(a.Records) != records {
			t.Errorf("%s SRV: got %s, want %d records", name, render(a), records)
		}
	}

	for _, name := range []string{"web.svc", "web.service", "v1.web.service", "a.web.default.svc", "mail.svc"} {
		if a := ask(name, dns.TypeA); !hasCNAME(a) {
			t.Errorf("%s: got %s, want a CNAME", name, render(a))
		}
	}
	if a := ask("_db._tcp.service", dns.TypeA); len(a.Records) != 1 {
		t.Errorf("an instance with an address: got %s, want that address", render(a))
	}
}
