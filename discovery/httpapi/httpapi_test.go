package httpapi

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// fixed is a Source with a constant snapshot that is 90 seconds stale.
type fixed struct{ snap *catalog.Snapshot }

func (f fixed) Snapshot() *catalog.Snapshot { return f.snap }
func (fixed) Staleness() time.Duration      { return 90 * time.Second }

func instanceOf(id string, port uint32) registry.Instance {
	return registry.Instance{
		ID: id, NS: "default", Svc: "web", Endpoints: []registry.Endpoint{{Addr: "10.0.0.7", Port: port}},
	}
}

func serveGet(t *testing.T, cfg Config, path string, header ...string) *httptest.ResponseRecorder {
	t.Helper()
	mux := http.NewServeMux()
	if err := New(cfg).Mount(func(pattern string, h http.Handler) error { mux.Handle(pattern, h); return nil }); err != nil {
		t.Fatal(err)
	}
	q := httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil)
	for i := 0; i < len(header); i += 2 {
		q.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	mux.ServeHTTP(w, q)
	return w
}

func TestStaleStateIsServedWithAge(t *testing.T) {
	cfg := Config{Source: fixed{catalog.NewSnapshot(7, instanceOf("a", 1))}}
	w := serveGet(t, cfg, "/v1/services/web")
	if w.Code != 200 || w.Header().Get("Age") != "90" || !strings.Contains(w.Body.String(), `"id":"a"`) {
		t.Errorf("got %d %v %s", w.Code, w.Header(), w.Body)
	}
	if w = serveGet(t, cfg, "/v1/services/web", "If-None-Match", w.Header().Get("ETag")); w.Code != http.StatusNotModified || w.Body.Len() > 0 {
		t.Errorf("request with the current ETag: %d %s", w.Code, w.Body)
	}
}

func TestCachedReadsRequirePermission(t *testing.T) {
	cfg := Config{Source: fixed{catalog.NewSnapshot(7, instanceOf("a", 1))}, Permit: func(_ context.Context, prefix string) error {
		if prefix == "/muster/v1/inst/shop/web/" {
			return nil
		}
		return sdk.ErrPermissionDenied
	}}
	for _, r := range routes() {
		path := strings.NewReplacer("{service}", "web", "{id}", "a").Replace(r.path)
		if r.method != http.MethodGet || path == "/v1/openapi.json" || r.held { // a held request reads nothing
			continue
		}
		if slices.ContainsFunc(r.query, func(p param) bool { return p.name == "service" }) {
			path += "?service=web"
		}
		for _, accept := range []string{"application/json", "text/event-stream"} {
			if w := serveGet(t, cfg, path, "Accept", accept); w.Code != http.StatusForbidden || !strings.Contains(w.Body.String(), "grant-permission") {
				t.Errorf("%s as %s: %d %s", path, accept, w.Code, w.Body)
			}
		}
	}
	if w := serveGet(t, cfg, "/v1/services/web.shop"); w.Code != http.StatusOK {
		t.Errorf("what is allowed: %d %s", w.Code, w.Body)
	}
}

func TestChangeWakesOnlyWatchersOfItsService(t *testing.T) {
	web, api := catalog.ServiceName{NS: "default", Name: "web"}, catalog.ServiceName{NS: "default", Name: "api"}
	var h hub
	l, leave := h.join([]catalog.ServiceName{web}, "")
	h.wake([]catalog.ServiceName{api}, false)
	if len(l.woken) != 0 {
		t.Error("another service wakes it")
	}
	h.wake([]catalog.ServiceName{web, api}, false)
	h.wake([]catalog.ServiceName{web}, false) // never blocks
	if len(l.woken) != 1 {
		t.Error("its own doesn't")
	}
	leave()
	if len(h.watchers) != 0 {
		t.Errorf("left behind: %v", h.watchers)
	}
}

func TestDifferenceIgnoresInvisibleChanges(t *testing.T) {
	view := func(rev int64, in ...registry.Instance) []*catalog.InstanceView {
		return filter{}.choose(catalog.NewSnapshot(rev, in...).Service("", "web"), fullVisibility)
	}
	changed, removed := fullVisibility.difference(
		view(1, instanceOf("a", 1), instanceOf("b", 1), instanceOf("c", 1), instanceOf("z", 1)),
		view(2, instanceOf("b", 1), instanceOf("c", 2), instanceOf("d", 1)))
	if len(changed) != 2 || changed[0].ID != "c" || changed[1].ID != "d" || strings.Join(removed, " ") != "a z" {
		t.Errorf("changed %+v, removed %v", changed, removed)
	}
}

func TestOpenAPIHasAllRoutesAndSchemas(t *testing.T) {
	text := serveGet(t, Config{}, "/v1/openapi.json").Body.String()
	var doc struct {
		Paths      map[string]map[string]any
		Components struct{ Schemas map[string]any }
	}
	if err := json.Unmarshal([]byte(text), &doc); err != nil {
		t.Fatal(err)
	}
	for _, r := range routes() {
		if doc.Paths[r.path][strings.ToLower(r.method)] == nil {
			t.Errorf("%s %s is missing", r.method, r.path)
		}
	}
	for _, m := range regexp.MustCompile(`#/components/schemas/(\w+)`).FindAllStringSubmatch(text, -1) {
		if doc.Components.Schemas[m[1]] == nil {
			t.Errorf("%s is referred to and missing", m[1])
		}
	}
}
