package httpapi

import (
	"context"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// remote is an API whose cluster can be cut off or replaced.
type remote struct {
	*testing.T
	*catalog.Catalog
	network membertest.Network
	member  *membertest.Member
	mux     *http.ServeMux
	blank   atomic.Bool // if set, the catalog appears not to be loaded
}

const (
	maxStale = 2 * time.Minute
	noticed  = 15 * time.Second // how long a catalog takes to notice an outage or its end
)

func withRemote(t *testing.T, steps []string, test func(*remote)) {
	synctest.Test(t, func(t *testing.T) {
		r := &remote{T: t, mux: http.NewServeMux()}
		r.bootstrap(steps...)
		client, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"m:1"}, Dial: r.network.Dial})
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		api := New(Config{Source: r, Client: client, MaxStale: maxStale})
		if err := api.Mount(func(pattern string, h http.Handler) error { r.mux.Handle(pattern, h); return nil }); err != nil {
			t.Fatal(err)
		}
		ready := make(chan struct{})
		r.Catalog, err = catalog.Open(t.Context(), catalog.Config{Client: client, MaxAge: maxStale, OnChange: func(ch catalog.Change) { <-ready; api.Changed(ch) }})
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		close(ready)
		r.write("sleep 1s")
		test(r)
	})
}

func (r *remote) Snapshot() *catalog.Snapshot {
	if r.blank.Load() {
		return nil
	}
	return r.Catalog.Snapshot()
}

// bootstrap replaces the cluster with a new one.
func (r *remote) bootstrap(steps ...string) {
	r.member = membertest.Open(r.T)
	r.write(steps...)
	r.network.Set("m:1", r.member)
	r.pass(noticed)
}

func (r *remote) write(steps ...string) {
	c := r.member.Client(r.T)
	for _, step := range steps {
		golden.Write(r.T, c, step)
	}
}

func (r *remote) pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// open starts a request. Use expect to check its response.
func (r *remote) open(path string, header ...string) *call {
	ctx, end := context.WithCancel(r.Context())
	q := httptest.NewRequestWithContext(ctx, http.MethodGet, "/v1/"+path, nil)
	for i := 0; i < len(header); i += 2 {
		q.Header.Set(header[i], header[i+1])
	}
	c := &call{ResponseRecorder: httptest.NewRecorder(), end: end, slow: func() bool { return false }}
	go func() {
		r.mux.ServeHTTP(c, q)
		c.Body.WriteString("ended\n")
		c.Flush()
	}()
	return c
}

// expect checks that the output received since the last call contains each of parts, or lacks those
// that begin with "!". It returns that output without quotes.
func (r *remote) expect(c *call, parts ...string) string {
	r.Helper()
	synctest.Wait()
	got := strings.ReplaceAll(c.take(), `"`, "")
	for _, part := range parts {
		if absent, ok := strings.CutPrefix(part, "!"); ok == strings.Contains(got, absent) {
			r.Errorf("want %q in:\n%s", part, got)
		}
	}
	return got
}

func lastID(events string) string {
	ids := regexp.MustCompile(` id: (\S+)`).FindAllStringSubmatch(events, -1)
	return ids[len(ids)-1][1]
}

var failedOver = []string{"key dc/name us", "inst eu:web/e 10.2.0.1:80", "heard eu 0s", `svc web {"failover_dcs":["eu"]}`, "inst api/a 10.0.0.1:80"}

func TestALookupFromTheStoreFailsOverOrFails(t *testing.T) {
	withRemote(t, failedOver, func(r *remote) {
		r.blank.Store(true)
		r.expect(r.open("services/web"), "503 ", "have not been read yet")
		r.expect(r.open("services/api"), "200 ", "10.0.0.1")
		r.expect(r.open("sd/prometheus"), "200 ", "__meta_muster_dc:us")
		r.blank.Store(false)
		r.FollowLinks()
		r.pass(time.Second)
		r.expect(r.open("services/web?min_rev=99"), "200 ", "10.2.0.1")
	})
}

func TestAStreamWithholdsOnlyTheServiceThatIsNotLoaded(t *testing.T) {
	withRemote(t, failedOver, func(r *remote) {
		one, both := r.open("watch?service=web"), r.open("watch?service=web&service=api")
		r.pass(noticed)
		r.expect(one, "200 ", "have not been read yet", "!event:")
		id := lastID(r.expect(both, "service:api", "!service:web"))
		r.write("inst api/b 10.0.0.2:80")
		r.expect(both, "event: change", "10.0.0.2", "!service:web")
		r.FollowLinks()
		r.pass(time.Second)
		r.expect(one, "event: snapshot", "10.2.0.1")
		r.expect(both, "event: snapshot", "10.2.0.1", "!service:api")
		r.expect(r.open("watch?service=web&service=api&rev="+id), "reset:true", "10.2.0.1")
	})
}

func TestAStreamMarksARemovalWhileFailoverIsNotLoaded(t *testing.T) {
	withRemote(t, append([]string{"inst web/a 10.0.0.1:80"}, failedOver...), func(r *remote) {
		s := r.open("watch?service=web")
		r.expect(s, "10.0.0.1", "!age:")
		r.write("health web/a CRITICAL")
		r.expect(s, "removed:[a],age:1")
	})
}

func TestEmptyResultIsStaleIfReplicaIsStale(t *testing.T) {
	withRemote(t, failedOver, func(r *remote) {
		r.FollowLinks()
		r.write("heard eu 1h")
		r.expect(r.open("services/web"), "200 Age=3600 ", "instances:[]")
		r.expect(r.open("services/api"), "200 ", "!Age=")
	})
}

func TestReadsReportAnOutageAndStopAtMaxStale(t *testing.T) {
	withRemote(t, []string{"inst web/a 10.0.0.1:80"}, func(r *remote) {
		paths := []string{"services", "services/web", "services/web/instances/a", "services/web/instances/none", "nodes", "sd/prometheus", "datacenters"}
		s := r.open("watch?service=web")
		r.expect(s, "10.0.0.1", "!age:")
		r.network.Set("m:1", nil)
		for r.Staleness() == 0 {
			r.pass(100 * time.Millisecond)
		}
		r.pass(pollInterval)
		r.expect(s, "event: bookmark", "age:")
		for _, path := range paths {
			r.expect(r.open(path), " Age=")
		}
		r.network.Set("m:1", r.member)
		for r.Staleness() > 0 {
			s.take()
			r.pass(100 * time.Millisecond)
		}
		r.pass(pollInterval)
		r.expect(s, "event: bookmark data: {rev:2}")

		r.network.Set("m:1", nil)
		r.pass(maxStale + noticed)
		r.expect(s, "exceeds the limit", "ended")
		r.expect(r.open("watch?service=web", "Accept", "text/event-stream"), "retry: 1000", "ended", "!event:")
		for _, path := range paths {
			r.expect(r.open(path), "503 ", "exceeds the limit")
		}
	})
}

func TestEventIDsOfReplacedClusterAreNotResumed(t *testing.T) {
	for name, others := range map[string][]string{"lower": nil, "equal": {"key /x 1"}, "higher": {"key /x 1", "key /x 2"}} {
		t.Run(name, func(t *testing.T) {
			withRemote(t, []string{"key /x 1", "inst web/old 10.0.0.1:80"}, func(r *remote) {
				lookup, s := r.open("services/web"), r.open("watch?service=web&history_ids=false")
				id := lastID(r.expect(s, "id:old"))
				tagged := lastID(r.expect(r.open("watch?service=web"), "id:old"))
				if p, err := parsePosition(tagged); id != "3" || err != nil || p.rev != 3 || p.history == 0 {
					r.Fatalf("the event IDs are %s and %s; want revision 3, alone and with the history", id, tagged)
				}
				tag := lookup.Header().Get("ETag")
				r.expect(r.open("services/web", "If-None-Match", tag), "304 ")
				r.expect(r.open("watch?service=web", "Last-Event-ID", id), "event: bookmark", "!snapshot")
				r.expect(r.open("watch?service=web", "Last-Event-ID", tagged), "event: bookmark", "!snapshot")

				r.bootstrap(append(others, "inst web/new 10.0.0.2:80")...)
				r.expect(s, "reset:true", "id:new")
				r.expect(r.open("services/web", "If-None-Match", tag), "200 ", "id:new")
				r.expect(r.open("watch?service=web", "Last-Event-ID", id), "reset:true", "id:new")
				r.expect(r.open("watch?service=web", "Last-Event-ID", tagged), "reset:true", "id:new")
				r.blank.Store(true)
				r.expect(r.open("services/web", "If-None-Match", tag), "200 ", "id:new")
			})
		})
	}
}

func TestRetainedInstancesAreStaleAndNeverResumedFrom(t *testing.T) {
	withRemote(t, []string{"inst web/a 10.0.0.1:80 node=h1"}, func(r *remote) {
		r.bootstrap("inst api/a 10.0.0.2:80")
		for _, path := range []string{"services", "services/web", "services/web/instances/a", "nodes", "sd/prometheus"} {
			r.expect(r.open(path), "200 Age=")
		}
		r.expect(r.open("services/api"), "200 ", "!Age=")
		r.expect(r.open("watch?service=web&rev=2"), "reset:true", "10.0.0.1")
		lookup, s := r.open("services/web"), r.open("watch?service=web")
		id := lastID(r.expect(s, "10.0.0.1", "age:"))

		r.pass(maxStale) // the retained instances expire although nothing is written to the store
		r.expect(s, "removed:[a]}", "!ended")
		r.expect(r.open("services/web", "If-None-Match", lookup.Header().Get("ETag")), "200 ", "instances:[]", "!Age=")
		r.expect(r.open("watch?service=web&rev="+id), "reset:true", "instances:[]")
	})
}
