package dnsserver

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/partialtest"
	watched "github.com/musterhq/muster/sdk/cache"
)

var seeds = flag.Int("partial-seeds", 1, "the number of seeds for TestPartialCatalogMatchesTheModel")

// An offlineServer answers queries as a server does, without sockets, and records the topics that
// it requires.
type offlineServer struct {
	*catalog.Catalog
	t          *testing.T
	responder  *lockedResponder
	subscriber *subscriber
	required   []string
}

func newOfflineServer(t *testing.T, c *catalog.Catalog) *offlineServer {
	r := &offlineServer{Catalog: c, t: t}
	r.responder, r.subscriber = newLockedResponder(newTestResponder(t, r, true)), newSubscriber(t.Context(), r)
	t.Cleanup(r.subscriber.stop)
	return r
}

func (r *offlineServer) Require(ctx context.Context, topics ...catalog.Topic) (*catalog.Snapshot, error) {
	for _, topic := range topics {
		r.required = append(r.required, topic.String())
	}
	return r.Catalog.Require(ctx, topics...)
}

// ask returns the reply to a query. A name without a final dot is relative to the zone.
func (r *offlineServer) ask(name string, qtype uint16) *dns.Msg {
	r.t.Helper()
	if !strings.HasSuffix(name, ".") {
		name += zone
	}
	reply, _, w := r.responder.serve(nil, client, packed(r.t, name, qtype, edns(1232)))
	if w != nil {
		reply, _ = r.subscriber.await(w, r.responder)
	} else {
		reply = reply[2:]
	}
	var m dns.Msg
	if err := m.Unpack(reply); err != nil {
		r.t.Fatal(err)
	}
	return &m
}

// content returns a reply's code and records, without their order and the SOA's serial.
func content(m *dns.Msg) string {
	out := dns.RcodeToString[m.Rcode]
	for _, section := range [][]dns.RR{m.Answer, m.Ns, m.Extra} {
		var lines []string
		for _, rr := range section {
			if soa, ok := rr.(*dns.SOA); ok {
				soa.Serial = 0
			}
			if rr.Header().Rrtype != dns.TypeOPT {
				lines = append(lines, rr.String())
			}
		}
		slices.Sort(lines)
		out += "\n;\n" + strings.Join(lines, "\n")
	}
	return out
}

func randomQuestion(rnd *rand.Rand) (name string, qtype uint16) {
	pick := func(choices ...string) string { return partialtest.Pick(rnd, choices...) }
	qtype = partialtest.Pick(rnd, dns.TypeA, dns.TypeA, dns.TypeA, dns.TypeSRV, dns.TypeSRV, dns.TypePTR, dns.TypeTXT, dns.TypeANY)
	switch rnd.IntN(10) {
	case 0, 1:
		return pick("0.0.0.10", "1.0.0.10", "2.0.0.10", "3.0.0.10", "9.0.0.10", "0.10", "1.2.0.192", "2.2.0.192") + ".in-addr.arpa.", dns.TypePTR
	case 2:
		name = pick("h0", "h1", "h2", "h9", "h_0") + ".node"
	case 3:
		name, qtype = pick("_services._dns-sd._udp", "_http._tcp", "_dns._udp", "_ldap._tcp", "_tcp", "b._dns-sd._udp"), partialtest.Pick(rnd, dns.TypePTR, dns.TypePTR, qtype)
	case 4:
		name = pick("svc", "shop.svc", "default.svc", "dc", "eu", "web.service", "blue.api.service", "_web._tcp.service", "web.service.eu", "h1.node.eu",
			"example.com.svc", "web_1.svc", "to-web", "to-pay", "to-node.skydns.local.")
	default:
		name = pick("", "", "", "", "blue.tag.", "tag.", "z1.zone.", "_http._tcp.", "_tcp.", "a.", "a._http._tcp.", "_services._dns-sd._udp.") +
			pick("web.svc", "web.default.svc", "api.svc", "db.default.svc", "web.shop.svc", "pay.shop.svc", "none.svc", "none.shop.svc", "pay", "x.pay")
	}
	if !strings.HasSuffix(name, ".") {
		name += pick("", "", "", "", "", ".eu.dc", ".eu.dc", ".us.dc", ".asia.dc")
	}
	return name, qtype
}

// A partial catalog must give the same answers as a whole one. During an outage it may give
// SERVFAIL instead, except for a question that it has already answered.
func TestPartialCatalogMatchesTheModel(t *testing.T) {
	for seed := range uint64(*seeds) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { comparePartial(t, rand.New(rand.NewPCG(seed, 1))) })
		})
	}
}

func comparePartial(t *testing.T, rnd *rand.Rand) {
	c := partialtest.Start(t)
	c.Write(`key /skydns/internal/muster/to-web {"host":"web.svc.muster.internal"}`, `key /skydns/internal/muster/to-pay {"host":"pay.muster.internal"}`,
		`key /skydns/local/skydns/to-node {"host":"h1.node.muster.internal"}`)
	stored := records.NewFollower()
	feed, err := stored.Follow(t.Context(), watched.Config{Client: c.Store})
	if err != nil {
		t.Fatal(err)
	}
	defer feed.Close()
	whole := newOfflineServer(t, c.Whole)
	whole.responder.records = stored
	failed, answered := 0, 0
	for range 4 {
		partial := newOfflineServer(t, c.OpenPartial(nil))
		partial.responder.records = stored
		compare := func(name string, qtype uint16, mayFail bool) {
			t.Helper()
			// An answer may be a random choice among host names, so try several of the model's.
			got, want := partial.ask(name, qtype), ""
			for range 50 {
				clear(whole.responder.cache.positive)
				clear(whole.responder.cache.negative)
				if want = content(whole.ask(name, qtype)); want == content(got) {
					answered++
					return
				}
				if mayFail && got.Rcode == dns.RcodeServerFailure {
					failed++
					return
				}
			}
			t.Fatalf("%s %s: got %s\nwant %s", name, dns.TypeToString[qtype], content(got), want)
		}
		for range 8 {
			for range 3 {
				c.Write(partialtest.RandomWrite(rnd))
			}
			c.Settle()
			for range 1 + rnd.IntN(16) {
				name, qtype := randomQuestion(rnd)
				compare(name, qtype, false)
			}
		}
		compare("_http._tcp.web.svc", dns.TypeSRV, false)
		c.Disconnect()
		compare("_http._tcp.web.svc", dns.TypeSRV, false)
		for range 100 {
			name, qtype := randomQuestion(rnd)
			compare(name, qtype, true)
		}
		_ = partial.Close()
		c.Reconnect()
	}
	if failed == 0 || answered < failed {
		t.Errorf("%d queries were answered and %d failed: the test covers too little", answered, failed)
	}
}

func TestQuestionsRequireOnlyTheirTopics(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := partialtest.Start(t)
		c.Write("inst web/a 10.0.0.1:80/http node=h1", "inst api/a 10.0.0.1:81/grpc node=h1", "inst pay.shop/a web.svc.muster.internal:80",
			`svc pay.shop {"aliases":["x.pay"]}`, `svc db {"failover_dcs":["eu"]}`, "inst eu:db/a 10.2.0.1:80 node=e1")
		for question, want := range map[string]string{
			"A svc": "", "A pay": "", "A eu.dc": "", "A nothing": "", "A example.com.svc": "", "A www.example.com.svc": "", "A -.svc": "", "A h/1.node": "",
			"A web.svc.asia.dc": "", "PTR 0.10.in-addr.arpa.": "", "PTR b._dns-sd._udp": "",
			"SRV web.svc":                "service default/web",
			"A db.svc":                   "service default/db",
			"A db.svc.eu.dc":             "service default/db",
			"A shop.svc":                 "service default/shop",
			"A x.pay":                    "service shop/pay, service default/web",
			"A e1.node.eu":               "node e1 in eu",
			"PTR 1.0.0.10.in-addr.arpa.": "address 10.0.0.1, node h1",
			"PTR _services._dns-sd._udp": "the list of services",
			"SRV _http._tcp":             "the list of services",
			"PTR _http._tcp":             "the list of services, service default/web",
		} {
			r := newOfflineServer(t, c.OpenPartial(nil))
			qtype, name, _ := strings.Cut(question, " ")
			reply := r.ask(name, dns.StringToType[qtype])
			if got := strings.Join(r.required, ", "); got != want || reply.Rcode == dns.RcodeServerFailure {
				t.Errorf("%s: required %q, want %q; %s", question, got, want, summary(reply))
			}
			_ = r.Close()
		}
	})
}

func TestFloodOfNamesCausesFewSubscriptions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := partialtest.Start(t)
		c.Write("inst web/a 10.0.0.1:80", "inst api/a 10.0.0.2:80")
		r := newOfflineServer(t, c.OpenPartial(nil))
		r.ask("web.svc", dns.TypeA)
		began := time.Now()
		for i := range 1000 {
			if m := r.ask(fmt.Sprintf("x%d.svc", i), dns.TypeA); m.Rcode != dns.RcodeNameError {
				t.Fatalf("name %d: %s", i, summary(m))
			}
			r.ask(fmt.Sprintf("x%d.node", i), dns.TypeA)
		}
		if limit := guessBurst + 2 + int(time.Since(began)/guessInterval); len(r.required) > min(limit, 500) {
			t.Errorf("%d subscriptions in %v, want at most %d", len(r.required), time.Since(began), limit)
		}
		if !r.Snapshot().Knows(catalog.ServiceTopic("", "web")) {
			t.Error("the flood evicted a real service")
		}
		c.Write("inst x999/a 10.0.0.3:80")
		c.Settle()
		for name, want := range map[string]string{"api.svc": "NOERROR 10.0.0.2", "x999.svc": "NOERROR 10.0.0.3"} {
			if got := summary(r.ask(name, dns.TypeA)); got != want {
				t.Errorf("%s after the flood: %s, want %s", name, got, want)
			}
		}
	})
}

func TestCachedAnswerKeepsItsTopicFollowed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := partialtest.Start(t)
		c.Write("inst web/a 10.0.0.1:80 node=h1", "inst web/b 10.0.0.2:80 node=h2")
		cat := c.OpenPartial(nil)
		r := newOfflineServer(t, cat)
		r.ask("h1.node", dns.TypeA)
		r.ask("h2.node", dns.TypeA)
		// Hold the snapshot still, so that the answer is never validated again.
		r.responder.source = sourceOf(cat.Snapshot())
		for range 20 {
			<-time.After(time.Minute)
			r.ask("h1.node", dns.TypeA)
		}
		r.responder.source, r.required = r, nil
		for name, want := range map[string]string{"h1.node": "NOERROR 10.0.0.1", "h2.node": "NOERROR 10.0.0.2"} {
			if got := summary(r.ask(name, dns.TypeA)); got != want {
				t.Errorf("%s: %s, want %s", name, got, want)
			}
		}
		if !slices.Equal(r.required, []string{"node h2"}) {
			t.Errorf("subscribed again to %q, want only the idle node", r.required)
		}
	})
}

func TestUnreadableNamespaceIsNotDenied(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := partialtest.Start(t)
		c.Write("inst web.shop/a 10.0.0.1:80", "inst pay.bank/a 10.0.0.2:80 node=h1")
		root := c.Member.EnableAuth(t, "shop")
		for _, prefix := range []string{"svc/shop/", "inst/shop/", "health/shop/", "ovr/shop/", "node/", "ovr-node/", "suspect/"} {
			membertest.Grant(t, root, "shop", authpb.READ, registry.Prefix+prefix)
		}
		cat, err := catalog.Open(t.Context(), catalog.Config{Client: c.Member.Login(t, "shop"), Follow: catalog.FollowUsed})
		if err != nil {
			t.Fatal(err)
		}
		defer cat.Close()
		if _, err := cat.WaitSynced(t.Context()); err != nil {
			t.Fatal(err)
		}
		r := newOfflineServer(t, cat)
		for name, want := range map[string]string{"web.shop.svc": "NOERROR 10.0.0.1", "none.shop.svc": "NXDOMAIN", "pay.bank.svc": "SERVFAIL", "h1.node": "SERVFAIL"} {
			if got := summary(r.ask(name, dns.TypeA)); !strings.HasPrefix(got, want) {
				t.Errorf("%s: %s, want %s", name, got, want)
			}
		}
	})
}

func TestHiddenAliasesAndNamespacesAreNotDenied(t *testing.T) {
	t.Parallel()
	for _, dc := range []string{"", "us"} {
		synctest.Test(t, func(t *testing.T) {
			c := partialtest.Start(t)
			c.Write("inst web/a 10.0.0.1:80", "inst pay.bank/a 10.0.0.2:80")
			root := c.Member.EnableAuth(t, "app")
			values := map[string][]byte{
				registry.ServiceKey("default",
					"web"): (&registry.Service{Aliases: []string{"www", "www.eu1"}}).Encode(),
				registry.ServiceKey("bank", "pay"): (&registry.Service{
					Aliases: []string{"payments", "eu1", "a.b"},
				}).Encode(),
			}
			if dc != "" {
				values[linkstate.NameKey] = []byte(dc)
			}
			for key, value := range values {
				if _, err := root.Put(t.Context(), key, value); err != nil {
					t.Fatal(err)
				}
			}
			for _, prefix := range []string{"svc/default/", "inst/default/", "health/default/", "ovr/default/", "node/", "ovr-node/", "suspect/"} {
				membertest.Grant(t, root, "app", authpb.READ, registry.Prefix+prefix)
			}
			cat, err := catalog.Open(t.Context(), catalog.Config{Client: c.Member.Login(t, "app"), Follow: catalog.FollowUsed})
			if err != nil {
				t.Fatal(err)
			}
			defer cat.Close()
			cat.FollowLinks()
			if _, err := cat.WaitSynced(t.Context()); err != nil {
				t.Fatal(err)
			}
			r := newOfflineServer(t, cat)
			for want, names := range map[string]string{
				"NOERROR 10.0.0.1": "www web.svc",
				"NOERROR":          "default.svc",
				"NXDOMAIN":         "none.default.svc none.service _x._tcp.www",
				"SERVFAIL":         "payments _http._tcp.payments eu1 a.b b bank.svc",
			} {
				for name := range strings.FieldsSeq(names) {
					if got := summary(r.ask(name, dns.TypeA)); !strings.HasPrefix(got, want) {
						t.Errorf("%s in data centre %q: %s, want %s", name, dc, got, want)
					}
				}
			}
		})
	}
}
