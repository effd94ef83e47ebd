package dnsserver

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
	watched "github.com/musterhq/muster/sdk/cache"
)

// storedNames is a responder that follows a member's records.
type storedNames struct {
	*testing.T
	r      *responder
	client *sdk.Client
}

func withStoredNames(t *testing.T, test func(storedNames)) {
	synctest.Test(t, func(t *testing.T) {
		s := storedNames{t, newTestResponder(t, sourceOf(catalog.NewSnapshot(7, makeInstances("web", 1, false)...)), true), membertest.Open(t).Client(t)}
		s.r.records = records.NewFollower()
		s.want("db.muster.internal A", "SERVFAIL")
		feed, err := s.r.records.Follow(t.Context(), watched.Config{Client: s.client})
		if err != nil {
			t.Fatal(err)
		}
		defer feed.Close()
		<-s.r.records.Known()
		test(s)
	})
}

func (s storedNames) set(name, rrtype string, values ...string) {
	s.Helper()
	if err := records.Set(s.Context(), s.client, name, rrtype, 0, values...); err != nil {
		s.Fatal(err)
	}
}

// The method want sends a DNS question and compares the reply with the expected text. For a
// positive answer, it compares the sorted data of the answer and glue records. For a negative
// answer, it compares the response code and the owner name of the SOA record.
func (s storedNames) want(question, want string) {
	s.Helper()
	synctest.Wait()
	name, rrtype, _ := strings.Cut(question, " ")
	m := s.r.ask(s, packed(s, name+".", dns.StringToType[rrtype]))
	var got []string
	for _, rr := range append(m.Answer, m.Extra...) {
		got = append(got, strings.TrimPrefix(rr.String(), rr.Header().String()))
	}
	slices.Sort(got)
	if len(got) == 0 {
		got = append(got, dns.RcodeToString[m.Rcode])
	}
	for _, soa := range m.Ns {
		got = append(got, soa.Header().Name)
	}
	if strings.Join(got, ", ") != want {
		s.Errorf("%s: %s; want %s", question, strings.Join(got, ", "), want)
	}
}

func TestSetAndDeleteStoredRecords(t *testing.T) {
	withStoredNames(t, func(s storedNames) {
		s.want("db.eu.muster.internal A", "NXDOMAIN, muster.internal.")
		s.set("DB.eu.muster.internal.", "a", "10.0.0.5", "10.0.0.6")
		s.want("db.eu.muster.internal A", "10.0.0.5, 10.0.0.6")
		s.want("db.eu.muster.internal AAAA", "NOERROR, muster.internal.")
		s.want("eu.muster.internal A", "NOERROR, muster.internal.")
		s.set("db.eu.muster.internal", "A", "10.0.0.7")
		s.want("db.eu.muster.internal A", "10.0.0.7")
		if n, err := records.Delete(s.Context(), s.client, "db.eu.muster.internal", "A"); n != 1 || err != nil {
			s.Fatal(n, err)
		}
		s.want("db.eu.muster.internal A", "NXDOMAIN, muster.internal.")

		s.set("web.svc.muster.internal", "A", "10.6.6.6")
		s.set("shop.example.org", "CNAME", "web.svc.muster.internal")
		s.want("shop.example.org A", "10.1.0.0, web.svc.muster.internal.")
		s.want("example.org A", "REFUSED")
		s.want("www.example.org A", "REFUSED")
		s.set("example.org", "NS", "10.0.0.1")
		s.want("www.example.org A", "NXDOMAIN, example.org.")
		s.want("example.org NS", "10.0.0.1, ns.dns.example.org.")
		s.want("example.com A", "REFUSED")

		s.set("example.org", "MX", "0 mail.example.org")
		s.want("example.org MX", "0 mail.example.org.")
		s.want("example.org A", "NOERROR, example.org.")
		s.set("_pg._tcp.example.org", "SRV", "0 0 5432 db.example.org")
		s.want("_pg._tcp.example.org SRV", "0 0 5432 db.example.org.")
		s.want("5.0.0.10.in-addr.arpa PTR", "NXDOMAIN, 0.0.10.in-addr.arpa.")
		s.set("10.0.0.5", "PTR", "db.example.org")
		s.want("5.0.0.10.in-addr.arpa PTR", "db.example.org.")
		s.set("loop.example.org", "CNAME", "loop.example.org")
		s.want("loop.example.org A", "loop.example.org.")

		if records.Set(s.Context(), s.client, "shop.example.org", "A", 0, "10.0.0.1") == nil {
			s.Error("an address was set beside a CNAME")
		}
		for _, bad := range [][3]string{
			{"db", "A", "10.0.0.1"},
			{"*.example.org", "A", "10.0.0.1"},
			{"a/b.org", "A", "10.0.0.1"},
			{"a.org", "A", "::1"},
			{"a.org", "CAA", "x"},
			{"a.org", "MX", "mail.org"},
			{"a.org", "SRV", "1 1 70000 b.org"},
			{"a.org", "CNAME", "10.0.0.1"},
			{"a.org", "TXT", strings.Repeat("x", 5000)},
		} {
			if err := records.Set(s.Context(), s.client, bad[0], bad[1], 0, bad[2]); !errors.Is(err, records.ErrInvalid) {
				s.Errorf("%.20s: %v", bad, err)
			}
		}
	})
}

func TestUntypedRecordsFollowSkyDNSRules(t *testing.T) {
	withStoredNames(t, func(s storedNames) {
		for key, value := range map[string]string{
			"local/skydns/api/x1":      `{"host": "10.0.0.1", "port": 80, "weight": 300, "group": "a"}`,
			"local/skydns/api/eu/x2":   `{"host": "2001:db8::2", "port": 81}`,
			"local/skydns/api/eu/x3":   `{"host": "10.0.0.3", "port": -1}`,
			"local/skydns/api/eu/x4":   `{"host": "10.0.0.4", "port": 80, "group": "b"}`,
			"local/skydns/api/broken":  `{"host": `,
			"local/skydns/api-2":       `{"host": "10.0.0.9"}`,
			"local/skydns/dns/apex/a":  `{"host": "10.0.0.8"}`,
			"org/example/www/1a2b3c4d": `{"host": "api-2.skydns.local", "text": "heritage=external-dns", "targetstrip": 1}`,
		} {
			if _, err := s.client.Put(s.Context(), records.Prefix+key, []byte(value)); err != nil {
				s.Fatal(err)
			}
		}
		s.want("api.skydns.local A", "10.0.0.1, 10.0.0.3")
		s.want("eu.api.skydns.local A", "10.0.0.3, 10.0.0.4")
		s.want("api.skydns.local SRV", "10 25 81 x2.eu.api.skydns.local., 10 75 80 x1.api.skydns.local., 10.0.0.1, 2001:db8::2")
		s.want("x1.api.skydns.local A", "10.0.0.1")
		s.want("skydns.local A", "10.0.0.8")
		s.want("nope.skydns.local A", "NXDOMAIN, skydns.local.")
		s.want("www.example.org A", "10.0.0.9, api-2.skydns.local.")
		s.want("www.example.org TXT", `"heritage=external-dns"`)
		s.want("org A", "REFUSED")
	})
}
