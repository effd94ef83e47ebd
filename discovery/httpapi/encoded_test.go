package httpapi

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func manyRecords(n int) (records []registry.Record) {
	for i := range n {
		in := instanceOf(fmt.Sprintf("web-%04d", i), 80)
		in.Node, in.Tags, in.Meta = fmt.Sprint("h", i), []string{fmt.Sprint("t", i%2)}, map[string]string{"a": "<b>"}
		records = append(records, registry.Record{Ref: in.Ref(), Instance: in, Rev: 1})
	}
	return records
}

// getter returns a function that sends requests to one API.
func getter(t testing.TB, cfg Config) func(path string) *httptest.ResponseRecorder {
	mux := http.NewServeMux()
	must.Do(t, New(cfg).Mount(func(pattern string, h http.Handler) error { mux.Handle(pattern, h); return nil }))
	return func(path string) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil))
		return w
	}
}

func TestALookupDoesNotEncodeUnchangedInstancesAgain(t *testing.T) {
	get := getter(t, Config{Source: fixed{catalog.FromRecords(1, manyRecords(2000))}})
	for _, path := range []string{"/v1/services/web", "/v1/services/web?tag=t1"} {
		if got := testing.AllocsPerRun(5, func() { get(path) }); got > 200 {
			t.Errorf("%s: got %v allocations for 2,000 instances", path, got)
		}
	}
}

func TestCachedInstancesAreRightForEachCaller(t *testing.T) {
	rng, records, source := rand.New(rand.NewPCG(1, 2)), manyRecords(4*minCached), &fixed{}
	denied := ""
	cfg := Config{Source: source, Permit: func(_ context.Context, prefix string) error {
		if denied != "" && strings.HasPrefix(denied, prefix) {
			return sdk.ErrPermissionDenied
		}
		return nil
	}}
	get, web := getter(t, cfg), registry.Ref{NS: "default", Svc: "web"}

	for step := range 40 {
		switch r := &records[rng.IntN(len(records))]; step % 5 { // no revision changes, as for probes
		case 0:
			r.Health = &registry.Health{Status: registry.StatusWarning, Reason: fmt.Sprint("secret ", step)}
		case 1:
			r.Override = &registry.Override{Weight: uint32(step), By: "anne"}
		case 2:
			r.Suspect = !r.Suspect
		case 3:
			r.Instance.Priority = 1 // the others become standbys, unless a filter excludes this one
		case 4:
			r.Instance.Meta = map[string]string{"a": fmt.Sprint(step)}
		}
		source.snap = catalog.FromRecords(1, records)

		for _, denied = range []string{"", web.HealthKey(), web.OverrideKey(), registry.SuspectMark} {
			for _, query := range []string{"", "status=any", "tag=t0", "tag=t1&status=any"} {
				path := "/v1/services/web?" + query
				got, want := get(path), getter(t, cfg)(path)
				if got.Code != http.StatusOK || got.Body.String() != want.Body.String() {
					t.Fatalf("step %d, %s without %q:\ngot  %s\nwant %s", step, path, denied, got.Body, want.Body)
				}
			}
		}
	}
}

func TestAServiceIsEncodedAsByPackageJSON(t *testing.T) {
	views := catalog.FromRecords(1, manyRecords(minCached)).Service("default", "web").Instances
	for _, n := range []int{0, 1, minCached} {
		s := Service{Service: "web", Namespace: "default", Rev: 3, Reset: true, Age: 2, Instances: []Instance{}}
		got := new(instanceCache).marshal(s, views[:n], fullVisibility)
		for _, v := range views[:n] {
			s.Instances = append(s.Instances, fullVisibility.toInstance(v))
		}
		if want := string(must.Get(json.Marshal(s))) + "\n"; string(got) != want {
			t.Errorf("got  %swant %s", got, want)
		}
	}
}

func TestTheInstanceCacheIsBounded(t *testing.T) {
	var c instanceCache
	e := encoding{json: make([]byte, 1000)}
	for i := range 40_000 {
		c.put(encodingKey{id: fmt.Sprint(i / 2)}, e)
	}
	if want := maxCachedBytes / e.size(); len(c.known) != want {
		t.Errorf("got %d entries, want %d", len(c.known), want)
	}
}

func BenchmarkLookup(b *testing.B) {
	get := getter(b, Config{Source: fixed{catalog.FromRecords(1, manyRecords(2000))}})
	b.ReportAllocs()
	for b.Loop() {
		get("/v1/services/web")
	}
}
