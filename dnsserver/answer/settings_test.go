package answer

import (
	"strings"
	"testing"

	"github.com/miekg/dns"
)

func TestOnlyPassingAndASecondZone(t *testing.T) {
	snap, err := parseSnapshot(1, `
		inst default/db/a 10.0.0.1:5432
		inst default/db/b warning 10.0.0.2:5432 tag=standby
		inst default/old/a db.service.consul:5432`)
	if err != nil {
		t.Fatal(err)
	}
	for _, alt := range []string{"site.test.", "inner.consul."} {
		z, err := NewZone(Config{Zone: "consul", AltZone: alt, OnlyPassing: true})
		if err != nil {
			t.Fatal(err)
		}
		for _, zone := range []string{"consul.", alt} {
			for _, c := range []struct {
				name  string
				qtype uint16
				want  string
			}{
				{"db.service.", dns.TypeA, "10.0.0.1"},
				{"db.svc.", dns.TypeSRV, "a.db.default.svc." + zone},
				{"standby.db.service.", dns.TypeA, ""},
				{"b.db.default.svc.", dns.TypeA, "10.0.0.2"},
				{"old.service.", dns.TypeA, "10.0.0.1"},
			} {
				a := z.Build(snap, Question{Name: c.name + zone, Type: c.qtype})
				var got []string
				for _, rr := range a.Records {
					got = append(got, dns.Field(rr, dns.NumField(rr)))
				}
				if !z.Contains(c.name+zone) || a.Rcode != dns.RcodeSuccess || strings.Join(got, " ") != c.want {
					t.Errorf("%s: got %s, want %q", c.name+zone, render(a), c.want)
				}
			}
		}
	}
}
