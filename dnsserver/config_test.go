package dnsserver

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/answer"
)

func TestSettingsAffectAnswers(t *testing.T) {
	src := sourceOf(catalog.NewSnapshot(7, makeInstances("web", 5, false)...))
	s := open(t, Config{Source: src, Zone: "z", TTL: 7 * time.Second, NegativeTTL: 9 * time.Second, MaxAnswers: 2, MaxSRV: 3, MaxStale: time.Minute})
	for _, network := range []string{"udp", "tcp"} {
		c := dial(t, network, s)
		src.stale.Store(0)
		for qtype, want := range map[uint16]string{dns.TypeA: "2 7", dns.TypeSRV: "3 7", dns.TypeMX: "0 9"} {
			m := exchange(t, c, packed(t, "web.svc.z.", qtype))
			if got := fmt.Sprint(len(m.Answer), append(m.Answer, m.Ns...)[0].Header().Ttl); got != want {
				t.Errorf("type %d over %s: answers and TTL are %s, want %s", qtype, network, got, want)
			}
		}
		src.stale.Store(int64(time.Hour))
		if m := exchange(t, c, packed(t, "web.svc.z.", dns.TypeA)); m.Rcode != dns.RcodeServerFailure {
			t.Errorf("over %s, after an hour without the store: %v", network, m)
		}
	}
}

func TestNameServerAddressIsNeverAWildcard(t *testing.T) {
	for _, c := range []struct {
		listen     string
		advertised []netip.Addr
		want       string
	}{{"192.0.2.1:53", nil, " 192.0.2.1"}, {"0.0.0.0:53", nil, ""}, {"192.0.2.1:53", []netip.Addr{untrusted}, " 203.0.113.7"}} {
		z, err := (&Config{Advertise: c.advertised}).newZone(netip.MustParseAddrPort(c.listen))
		if err != nil {
			t.Fatal(err)
		}
		a := z.Build(catalog.NewSnapshot(1), answer.Question{Name: "ns.dns" + zone, Type: dns.TypeA})
		if got := summary(&dns.Msg{Answer: a.Records}); got != "NOERROR"+c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestParseForwardAndNetworks(t *testing.T) {
	if got := fmt.Sprint(ParseForward([]string{"192.0.2.1", "[2001:db8::1]:5353"})); got != "[192.0.2.1:53 [2001:db8::1]:5353] <nil>" {
		t.Errorf("resolvers: %s", got)
	}
	if got := fmt.Sprint(ParseNetworks([]string{"10.1.2.3/8"})); got != "[10.0.0.0/8] <nil>" {
		t.Errorf("networks: %s", got)
	}
	for _, bad := range []string{"host", "0.0.0.0/0"} {
		_, asResolver := ParseForward([]string{bad})
		if _, asNetwork := ParseNetworks([]string{bad}); asResolver == nil || asNetwork == nil {
			t.Errorf("%s: %v, %v", bad, asResolver, asNetwork)
		}
	}
}
