package dnsserver

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
	watched "github.com/musterhq/muster/sdk/cache"
)

// replaceable is a responder whose cluster can be replaced.
type replaceable struct {
	*testing.T
	r       *responder
	catalog *catalog.Catalog
	network membertest.Network
	client  *sdk.Client
}

func withReplaceable(t *testing.T, steps []string, test func(*replaceable)) {
	synctest.Test(t, func(t *testing.T) {
		s := &replaceable{T: t}
		s.bootstrap(steps...)
		var err error
		if s.client, err = sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"m:1"}, Dial: s.network.Dial}); err != nil {
			t.Fatal(err)
		}
		defer s.client.Close()
		if s.catalog, err = catalog.Open(t.Context(), catalog.Config{Client: s.client}); err != nil {
			t.Fatal(err)
		}
		defer s.catalog.Close()
		s.r = newTestResponder(t, s.catalog, false)
		<-time.After(time.Second)
		test(s)
	})
}

func (s *replaceable) bootstrap(steps ...string) {
	m := membertest.Open(s.T)
	c := m.Client(s.T)
	for _, step := range steps {
		golden.Write(s.T, c, step)
	}
	s.network.Set("m:1", m)
	<-time.After(15 * time.Second)
}

// want checks the summary of an answer, ignoring the age in its extended error. A name without a
// trailing dot is relative to the zone.
func (s *replaceable) want(qtype uint16, name, want string) {
	s.Helper()
	synctest.Wait()
	if !strings.HasSuffix(name, ".") {
		name += zone
	}
	got, _, _ := strings.Cut(summary(s.r.ask(s, packed(s, name, qtype, edns(1232)))), " (")
	if got != want {
		s.Errorf("%s: got %q, want %q", name, got, want)
	}
}

func TestAnswersFollowANewHistoryWithTheSameRevision(t *testing.T) {
	withReplaceable(t, []string{"inst web/a 10.0.0.1:80/http", "inst db/a 10.0.0.5:80/sql node=h1"}, func(s *replaceable) {
		s.want(dns.TypeA, "web.svc", "NOERROR 10.0.0.1")
		s.want(dns.TypeA, "db.svc", "NOERROR 10.0.0.5")
		s.want(dns.TypePTR, "_grpc._tcp", "NXDOMAIN")
		s.bootstrap("key /other 1", "inst web/a 10.0.0.2:80/grpc")
		s.want(dns.TypeA, "web.svc", "NOERROR 10.0.0.2")
		s.want(dns.TypePTR, "_grpc._tcp", "NOERROR a._grpc._tcp.web.default.svc")

		// The new cluster has no service named "db", so the responder keeps serving that service's
		// old instance.
		s.want(dns.TypeA, "db.svc", "NOERROR 10.0.0.5, 3")
		s.want(dns.TypeSRV, "db.svc", "NOERROR a.db.default.svc, 3")
		s.want(dns.TypeA, "h1.node", "NOERROR 10.0.0.5, 3")
		s.want(dns.TypePTR, "5.0.0.10.in-addr.arpa.", "NOERROR a.db.default.svc, 3")
		s.want(dns.TypePTR, "_sql._tcp", "NOERROR a._sql._tcp.db.default.svc, 3")
		s.r.maxStale = time.Second
		s.want(dns.TypeA, "db.svc", "SERVFAIL, 14")
		<-time.After(10 * time.Minute)
		s.want(dns.TypeA, "db.svc", "NXDOMAIN")
		s.want(dns.TypePTR, "_sql._tcp", "NXDOMAIN")
	})
}

func TestNoNegativeAnswerBeforeReplicasLoad(t *testing.T) {
	steps := []string{"key dc/name us", "inst web/a 10.0.0.1:80", `svc web {"failover_dcs":["eu"]}`, "inst eu:web/e 10.2.0.1:80 tags=x", "heard eu never"}
	withReplaceable(t, steps, func(s *replaceable) {
		unloaded := func() {
			s.want(dns.TypeA, "web.svc", "NOERROR 10.0.0.1")
			for _, name := range []string{"x.tag.web.svc", "web.service.eu", "h1.node.eu", "web.svc.eu.dc"} {
				s.want(dns.TypeA, name, "SERVFAIL, 14")
			}
		}
		unloaded()
		s.want(dns.TypeA, "eu", "NOERROR")
		s.want(dns.TypeA, "ap", "NOERROR")
		s.catalog.FollowLinks()
		<-time.After(time.Second)
		unloaded()
		s.want(dns.TypeA, "ap", "NXDOMAIN")
		golden.Write(s.T, s.client, "heard eu 0s")
		s.want(dns.TypeA, "x.tag.web.svc", "NOERROR 10.2.0.1")

		golden.Write(s.T, s.client, "health web/a CRITICAL")
		golden.Write(s.T, s.client, "heard eu 25h")
		s.want(dns.TypeA, "web.svc", "NOERROR, 3")
		golden.Write(s.T, s.client, "heard eu -")
		s.want(dns.TypeA, "web.svc", "NOERROR")
	})
}

func TestAnswersFromStaleStoredRecordsAreMarkedStale(t *testing.T) {
	withReplaceable(t, []string{"inst web/a 10.0.0.1:80", `key /skydns/internal/muster/db {"host":"10.9.0.1"}`}, func(s *replaceable) {
		s.r.records = records.NewFollower()
		feed, err := s.r.records.Follow(s.Context(), watched.Config{Client: s.client})
		if err != nil {
			s.Fatal(err)
		}
		defer feed.Close()
		<-s.r.records.Known()
		for age, want := range map[time.Duration]string{0: "NOERROR 10.9.0.1", time.Hour: "NOERROR 10.9.0.1, 3", 25 * time.Hour: "SERVFAIL, 14"} {
			s.r.recordsStaleness = func() time.Duration { return age }
			s.want(dns.TypeA, "db", want)
			s.want(dns.TypeA, "web.svc", "NOERROR 10.0.0.1")
		}
	})
}

func TestNamesAreNotForwardedWhileStoredRecordsAreExpected(t *testing.T) {
	s := open(t, Config{Source: sourceOf(catalog.NewSnapshot(7)), Forward: []netip.AddrPort{resolver(t)}, Records: records.NewFollower()})
	conn, err := dns.Dial("tcp", s.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if m := exchange(t, conn, packed(t, "db.example.", dns.TypeA)); m.Rcode != dns.RcodeServerFailure {
		t.Errorf("got %s, want SERVFAIL", dns.RcodeToString[m.Rcode])
	}
	// If the store is unreachable, the stored records may never arrive. The wait for them must end,
	// so that the host can still resolve names.
	r := newTestResponder(t, &fakeSource{}, false)
	r.records = records.NewFollower()
	for after, want := range map[time.Duration]bool{0: true, recordsGrace: false} {
		r.now = r.started.Add(after)
		if r.recordsPending() != want {
			t.Errorf("%v after a start without the store: pending is %t", after, !want)
		}
	}
}
