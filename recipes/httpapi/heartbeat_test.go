package httpapi_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/httpapi"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/sdk"
)

const eventStream = "text/event-stream"

// waitingRoutes are the routes that wait for a grant. Each ends where an option can be added.
var waitingRoutes = []string{"locks/l?", "elections/e?", "semaphores/s?limit=1&", "queues/q/claim?"}

// simulation is the API in a synctest bubble.
type simulation struct {
	*testing.T
	api *httpapi.API
	mux *http.ServeMux
}

func simulate(t *testing.T, client *sdk.Client) simulation {
	s := simulation{t, httpapi.New(t.Context(), httpapi.Config{Client: client}), http.NewServeMux()}
	must.Get(0, s.api.Mount(func(pattern string, h http.Handler) error { s.mux.Handle(pattern, h); return nil }))
	return s
}

// A chunk is one write to a response: a comment, an event or a JSON body.
type chunk struct {
	code    int
	kind    string // the first line
	Lease   string
	Status  int
	SafeFor float64 `json:"safe_for"`
}

func (c chunk) safeFor() time.Duration { return time.Duration(c.SafeFor * float64(time.Second)) }

// response is a ResponseWriter that passes each write to a channel, which closes at the end.
type response struct {
	*httptest.ResponseRecorder
	chunks     chan chunk
	disconnect context.CancelFunc
}

func (r response) Write(p []byte) (int, error) {
	c := chunk{code: r.Code}
	c.kind, _, _ = strings.Cut(string(p), "\n")
	if _, data, ok := strings.Cut(string(p), "{"); ok {
		must.Get(0, json.Unmarshal([]byte("{"+data), &c))
	}
	r.chunks <- c
	return len(p), nil
}

// outcome returns the first chunk after the wait.
func (r response) outcome() chunk {
	for c := range r.chunks {
		if c.kind != ": waiting" {
			return c
		}
	}
	return chunk{code: r.Code}
}

func (s simulation) post(path, accept string) response {
	ctx, cancel := context.WithTimeout(s.Context(), time.Hour)
	r := response{httptest.NewRecorder(), make(chan chunk, 100), cancel}
	q := httptest.NewRequestWithContext(ctx, http.MethodPost, "/v1/"+path, nil)
	q.Header.Set("Accept", accept)
	go func() {
		defer close(r.chunks)
		s.mux.ServeHTTP(r, q)
	}()
	s.Cleanup(func() {
		for range r.chunks {
		}
	})
	return r
}

// wantHeartbeats checks that a stream opens within the given time, and then hears that it is waiting
// every 10 s.
func (s simulation) wantHeartbeats(r response, within time.Duration) {
	s.Helper()
	for range 4 {
		began := time.Now()
		if c := <-r.chunks; c.kind != ": waiting" || time.Since(began) > within {
			s.Fatalf("got %+v after %v, want a heartbeat within %v", c, time.Since(began), within)
		}
		within = 10 * time.Second
	}
}

// onEachRoute runs a test for each waiting route, whose resource is available once.
func onEachRoute(t *testing.T, test func(s simulation, route string)) {
	for _, route := range waitingRoutes {
		t.Run(route, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := simulate(t, membertest.Open(t).Client(t))
				s.post("queues/q/items", "").outcome()
				test(s, route)
			})
		})
	}
}

func TestAWaitingStreamGetsHeartbeatsOnlyOnRequest(t *testing.T) {
	onEachRoute(t, func(s simulation, route string) {
		holder := s.post(route, eventStream)
		holder.outcome()
		waiter := s.post(route+"heartbeat=true", eventStream)
		s.wantHeartbeats(waiter, 100*time.Millisecond)
		silent, declined := s.post(route, eventStream), s.post(route+"heartbeat=false", eventStream)
		s.wantHeartbeats(waiter, 10*time.Second)
		equal(s.T, "writes without the option", len(silent.chunks)+len(declined.chunks), 0)
		silent.disconnect()
		declined.disconnect()
		synctest.Wait()
		holder.disconnect()
		equal(s.T, "after the release", waiter.outcome().kind, "event: acquired")
		for range 3 {
			equal(s.T, "after the grant", (<-waiter.chunks).kind, ": alive")
		}
	})
}

func TestAnOpenStreamReportsWhyTheWaitEnded(t *testing.T) {
	onEachRoute(t, func(s simulation, route string) {
		s.post(route, eventStream).outcome()
		status := http.StatusConflict
		if strings.HasPrefix(route, "queues") {
			status = http.StatusNoContent
		}
		route += "heartbeat=true"
		equal(s.T, "without a stream", s.post(route, "").outcome().code, 400)
		equal(s.T, "an invalid value", s.post(route+"ly", eventStream).outcome().code, 400)
		equal(s.T, "without a wait", s.post(route+"&wait=0", eventStream).outcome().code, status)
		equal(s.T, "a timeout", s.post(route+"&wait=15", eventStream).outcome(), chunk{code: 200, kind: "event: ended", Status: status})
		waiter := s.post(route, eventStream)
		<-waiter.chunks
		s.api.Close()
		equal(s.T, "a shutdown", waiter.outcome(), chunk{code: 200, kind: "event: ended", Status: 503})
	})
}

func TestAccessIsCheckedBeforeTheFirstHeartbeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		membertest.Grant(t, m.EnableAuth(t, "reader"), "reader", authpb.Permission_READ, "l", "e", "s", "q")
		for code, client := range map[int]*sdk.Client{401: m.Client(t), 403: m.Login(t, "reader")} {
			for _, route := range waitingRoutes {
				equal(t, route, simulate(t, client).post(route+"heartbeat=true", eventStream).outcome().code, code)
			}
		}
	})
}

func TestHeartbeatsContinueThroughOutages(t *testing.T) {
	for _, route := range waitingRoutes {
		synctest.Test(t, func(t *testing.T) {
			var network membertest.Network
			m := membertest.Open(t)
			client := must.Get(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"m:1"}, Dial: network.Dial}))
			t.Cleanup(func() { client.Close() })
			direct, s := simulate(t, m.Client(t)), simulate(t, client)
			direct.post("queues/q/items", "").outcome()
			holder := direct.post(route, eventStream)
			holder.outcome()
			waiter := s.post(route+"heartbeat=true", eventStream)
			s.wantHeartbeats(waiter, time.Second)
			for _, reachable := range []*membertest.Member{m, nil, m} { // the outage outlasts the TTL
				network.Set("m:1", reachable)
				s.wantHeartbeats(waiter, 10*time.Second)
			}
			holder.disconnect()
			equal(t, route, waiter.outcome().kind, "event: acquired")
		})
	}
}

func TestARequestThatIsHeldBackGetsHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := simulate(t, membertest.Open(t).Client(t))
		for range 257 {
			s.post("locks/l", eventStream)
			synctest.Wait()
		}
		equal(t, "the first write", (<-s.post("locks/l?heartbeat=true", eventStream).chunks).kind, ": waiting")
	})
}

func TestAGrantSaysHowLongItIsSafeToAct(t *testing.T) {
	onEachRoute(t, func(s simulation, route string) {
		for ttl, want := range map[string]float64{"5": 2.5, "30": 15, "1h": 25} {
			r := s.post(route+"ttl="+ttl, eventStream)
			equal(s.T, "a stream with the TTL "+ttl, r.outcome().SafeFor, want)
			r.disconnect()
		}
		equal(s.T, "a lease", s.post(route, "").outcome().SafeFor, 27)
		equal(s.T, "a lease after a wait", s.post(route, "").outcome().SafeFor, 27)
	})
}

func TestASlowRenewalShortensTheSafeTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, wire := recipetest.Wired(t, membertest.Open(t).Dial)
		s := simulate(t, client)
		var item answer
		must.Get(0, json.Unmarshal([]byte(s.post("queues/q/items", "").outcome().kind), &item))
		slow := recipetest.Before(func() { <-time.After(2 * time.Second) })
		for acquire, renew := range map[string]string{"locks/l": "locks/l", "queues/q/claim": "queues/q/items/" + item.ID} {
			wire.At("LeaseKeepAlive", slow, slow)
			held := s.post(acquire, "").outcome()
			equal(t, acquire, held.SafeFor, 25)
			equal(t, renew+"/renew", s.post(renew+"/renew?lease="+held.Lease, "").outcome().SafeFor, 25)
		}
	})
}

func TestAHeartbeatNeverPromisesMoreThanTheLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		client, wire := recipetest.Wired(t, m.Dial)
		r, direct := simulate(t, client).post("locks/l", eventStream), m.Client(t)
		held := r.outcome()
		// Renewals fail from now on, while reads still find the key.
		for range 1000 {
			wire.At("LeaseKeepAlive", recipetest.Busy)
		}
		defer wire.ClearFaults()
		for c := held; c.kind != "event: ended"; c = <-r.chunks {
			left := must.Get(direct.TimeToLive(
				t.Context(), must.Get(strconv.ParseInt(held.Lease, 16, 64)), false,
			)).Remaining
			if left <= max(held.safeFor(), 15*time.Second) { // earlier clients count half of the TTL
				t.Errorf("got %q when the lease had %v left", c.kind, left)
			}
		}
	})
}
