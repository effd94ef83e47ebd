package httpapi

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/partialtest"
	"github.com/musterhq/muster/sdk"
)

var seeds = flag.Int("partial-seeds", 1, "the number of seeds for TestPartialCatalogMatchesTheModel")

// A server is an API on a real catalog. It records the topics that the API subscribes to.
type server struct {
	*catalog.Catalog
	t          *testing.T
	store      *member // can refuse the caller's requests
	mux        *http.ServeMux
	subscribed []string
	pins       int
}

// newServer returns a server on the catalog that the function open returns.
func newServer(t *testing.T, store *sdk.Client, open func(onChange func(catalog.Change)) *catalog.Catalog) *server {
	s := &server{t: t, store: &member{Client: store}, mux: http.NewServeMux()}
	api := New(Config{Source: s, Client: s.store, Permit: s.store.permit, Await: func(ctx context.Context, rev int64) error { return s.Await(ctx, rev) }})
	s.Catalog = open(api.Changed)
	if err := api.Mount(func(pattern string, h http.Handler) error { s.mux.Handle(pattern, h); return nil }); err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *server) Require(ctx context.Context, topics ...catalog.Topic) (*catalog.Snapshot, error) {
	for _, topic := range topics {
		s.subscribed = append(s.subscribed, topic.String())
	}
	return s.Catalog.Require(ctx, topics...)
}

func (s *server) Pin(topics ...catalog.Topic) func() {
	s.pins++
	release := s.Catalog.Pin(topics...)
	return func() { s.pins--; release() }
}

func (s *server) serve(ctx context.Context, w http.ResponseWriter, request string) {
	words := append(strings.SplitN(request, " ", 3), "")
	s.mux.ServeHTTP(w, httptest.NewRequestWithContext(context.WithValue(ctx, callerKey{}, true), words[0], words[1], strings.NewReader(words[2])))
}

// do serves a request of the form "METHOD PATH [BODY]".
func (s *server) do(request string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute) // ends a stream
	defer cancel()
	s.serve(ctx, w, request)
	return w
}

// watch opens a stream. The function that it returns closes the stream and returns its text.
func (s *server) watch(query string) (end func() string) {
	ctx, cancel := context.WithCancel(s.t.Context())
	w, done := httptest.NewRecorder(), make(chan struct{})
	go func() { s.serve(ctx, w, "GET /v1/watch?"+query); close(done) }()
	synctest.Wait()
	return func() string { cancel(); <-done; return w.Body.String() }
}

func randomRequest(rnd *rand.Rand, lists bool) string {
	pick := func(choices ...string) string { return partialtest.Pick(rnd, choices...) }
	service := func() string { return pick("web", "api", "db", "web.shop", "pay.shop", "none", "web.none") }
	var path string
	switch n := rnd.IntN(8); {
	case n == 0 && lists:
		return "GET /v1/" + pick("services", "services?search=h1", "services?namespace=shop", "services?dc=eu", "nodes", "nodes?dc=eu", "sd/prometheus", "datacenters")
	case n <= 1:
		path = "sd/prometheus?service=" + service() + "&service=" + service() + "&"
	case n == 2:
		path = "services/" + service() + "/instances/" + pick("a", "b") + "?"
	default:
		path = "services/" + service() + "?" + pick("", "", "tag=blue&", "zone=z1&", "status=any&workers=true&")
	}
	return "GET /v1/" + path + pick("", "", "", "min_rev=1", "dc=eu", "dc=us", "dc=asia")
}

// volatile matches revisions and ages. A partial catalog learns of revisions that do not concern it
// only with the next heartbeat, and is not told of a write that leaves an instance as it was.
var volatile = regexp.MustCompile(`"(rev|age)":\d+`)

// A partial catalog must give the same responses as a whole one. During an outage it may give 503
// instead, except for a service that it already follows.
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
	whole := newServer(t, c.Store, func(func(catalog.Change)) *catalog.Catalog { return c.Whole })
	failed := 0
	for round := range 3 {
		partial := newServer(t, c.Store, c.OpenPartial)
		bodies := map[string]string{} // by request and ETag
		compare := func(request string, mayFail bool) {
			t.Helper()
			got, want := partial.do(request), whole.do(request)
			body := volatile.ReplaceAllString(got.Body.String(), "")
			if mayFail && got.Code == http.StatusServiceUnavailable {
				failed++
			} else if got.Code != want.Code || body != volatile.ReplaceAllString(want.Body.String(), "") {
				t.Fatalf("%s: got %d %s\nwant %d %s", request, got.Code, got.Body, want.Code, want.Body)
			}
			if tag := got.Header().Get("ETag"); tag != "" {
				if old, seen := bodies[request+tag]; seen && old != body {
					t.Fatalf("%s: ETag %s stands for both %s and %s", request, tag, old, body)
				}
				bodies[request+tag] = body
			}
		}
		for step := range 8 {
			for range 3 {
				c.Write(partialtest.RandomWrite(rnd))
			}
			c.Settle()
			compare("GET /v1/services/web", false)
			for range 1 + rnd.IntN(6) {
				// After a list, the catalog is whole.
				compare(randomRequest(rnd, round%3 == 2 && step > 3), false)
			}
		}
		c.Disconnect()
		compare("GET /v1/services/web", false)
		for range 40 {
			compare(randomRequest(rnd, true), true)
		}
		_ = partial.Close()
		c.Reconnect()
	}
	if failed == 0 {
		t.Error("no request failed during an outage: the test covers too little")
	}
}

func TestRequestsRequireOnlyTheirTopicsAndOnlyWithPermission(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := partialtest.Start(t)
		c.Write("inst web/a 10.0.0.1:80 node=h1")
		for request, want := range map[string]string{
			"GET /v1/services/web":                           "service default/web",
			"GET /v1/services/web?dc=eu":                     "service default/web",
			"GET /v1/services/web?dc=asia":                   "",
			"GET /v1/services/web?min_rev=99999":             "service default/web",
			"GET /v1/services/web/instances/a":               "service default/web",
			"GET /v1/sd/prometheus?service=web&service=a.ns": "service default/web, service ns/a",
			"GET /v1/sd/prometheus":                          "the whole registry",
			"GET /v1/services":                               "the whole registry",
			"GET /v1/nodes":                                  "the whole registry",
			"GET /v1/datacenters":                            "the whole registry",
			"DELETE /v1/nodes/h1":                            "node h1",
		} {
			s := newServer(t, c.Store, c.OpenPartial)
			s.store.faults.Store("closed", "/muster/")
			if w := s.do(request); w.Code != http.StatusForbidden || len(s.subscribed) > 0 {
				t.Errorf("%s without permission: status %d, subscribed to %q", request, w.Code, s.subscribed)
			}
			s.watch("service=web")()
			if s.Snapshot().Knows(catalog.ServiceTopic("", "web")) {
				t.Error("a stream without permission subscribed to its service")
			}
			s.store.faults.Store("closed", "")
			if w, got := s.do(request), strings.Join(s.subscribed, ", "); got != want || w.Code >= 500 {
				t.Errorf("%s: subscribed to %q, want %q; %d %s", request, got, want, w.Code, w.Body)
			}
			_ = s.Close()
		}
	})
}

func TestStreamsPinTheirServices(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := partialtest.Start(t)
		c.Write("inst web/a 10.0.0.1:80", "inst web/b 10.0.0.2:80", "inst api/a 10.0.0.3:80")
		before := c.Whole.Snapshot().Rev()
		c.Write("inst web/b -")
		s := newServer(t, c.Store, c.OpenPartial)
		end := s.watch(fmt.Sprint("service=web&service=late&rev=", before))
		c.Settle()
		if s.pins != 1 {
			t.Errorf("an open stream holds %d pins, want 1", s.pins)
		}
		c.Write("inst late/a 10.0.0.4:80")
		c.Settle()
		c.Disconnect()
		if w := s.do("GET /v1/watch?service=web&service=api"); w.Code != http.StatusServiceUnavailable {
			t.Errorf("a stream of a new service during an outage: %d %s", w.Code, w.Body)
		}
		if text := end(); !strings.Contains(text, `"removed":["b"]`) || !strings.Contains(text, "10.0.0.4") || strings.Contains(text, "10.0.0.1") {
			t.Errorf("the resumed stream does not consist of the two changes: %s", text)
		}
		if s.pins != 0 {
			t.Errorf("%d pins are left after the streams have ended", s.pins)
		}
		<-time.After(pollInterval) // let the hub stop polling
	})
}

func TestWritesSeeInstancesThatAreNotFollowed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := partialtest.Start(t)
		s := newServer(t, c.Store, c.OpenPartial)
		expect := func(request string, code int) {
			t.Helper()
			if w := s.do(request); w.Code != code {
				t.Errorf("%s: got %d %s, want %d", request, w.Code, w.Body, code)
			}
		}
		expect(`PUT /v1/services/web/instances/a {"endpoints":[{"addr":"10.0.0.1","port":80}],"ttl":600}`, http.StatusOK)
		c.Write(`inst web/a 10.0.0.2:80 node=h1 lease=7 {"owner":"registrar/h1"}`)
		expect("POST /v1/leases/a1/renew", http.StatusConflict)
		c.Write("key " + registry.SuspectMark + "0000000000000007 x")
		expect("POST /v1/leases/a1/renew", http.StatusNotFound)
		if len(s.subscribed) > 0 {
			t.Errorf("renewals subscribed to %q", s.subscribed)
		}
		expect("DELETE /v1/nodes/h1", http.StatusConflict)
		c.Disconnect()
		expect("DELETE /v1/nodes/h2", http.StatusServiceUnavailable)
	})
}
