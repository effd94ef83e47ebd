package httpapi

import (
	"context"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/sdk"
)

// moving is a Source whose snapshot the test can replace at any time.
type moving struct {
	atomic.Pointer[catalog.Snapshot]
	looked func()
}

func (m *moving) Snapshot() *catalog.Snapshot {
	if m.looked != nil {
		m.looked()
	}
	return m.Load()
}

func (*moving) Staleness() time.Duration { return 0 }

// ahead is a Client that reports a fixed revision.
type ahead struct {
	Client
	rev int64
}

func (a ahead) Get(context.Context, string, ...sdk.Option) (sdk.GetResult, error) {
	return sdk.GetResult{Header: sdk.Header{Revision: a.rev}}, nil
}

// spyRecorder calls a function with each part of the response as it is written.
type spyRecorder struct {
	*httptest.ResponseRecorder
	sent func(part string)
}

func (r *spyRecorder) Write(b []byte) (int, error) {
	r.sent(string(b))
	return r.ResponseRecorder.Write(b)
}

// read makes a request and passes each part of the response to the callback sent. The callback can
// cancel the request by calling end.
func read(t *testing.T, a *API, path, accept string, sent func(part string, end func())) *httptest.ResponseRecorder {
	t.Helper()
	mux := http.NewServeMux()
	if err := a.Mount(func(pattern string, h http.Handler) error { mux.Handle(pattern, h); return nil }); err != nil {
		t.Fatal(err)
	}
	ctx, end := context.WithTimeout(t.Context(), 10*time.Second)
	defer end()
	q := httptest.NewRequestWithContext(ctx, http.MethodGet, path, nil)
	q.Header.Set("Accept", accept)
	w := &spyRecorder{httptest.NewRecorder(), func(part string) { sent(part, end) }}
	mux.ServeHTTP(w, q)
	return w.ResponseRecorder
}

// In this test the member's catalog lags slightly behind the acknowledged writes. A stream must
// include them anyway.
func TestStreamIncludesAcknowledgedWrites(t *testing.T) {
	before, after := catalog.NewSnapshot(5, instanceOf("a", 1)), catalog.NewSnapshot(7, instanceOf("a", 1), instanceOf("b", 1))
	for _, path := range []string{"/v1/services/web", "/v1/watch?service=web"} {
		var m moving
		m.Store(before)
		a := New(Config{Source: &m, Client: ahead{rev: 7}, Await: func(_ context.Context, rev int64) error {
			if rev == 7 {
				m.Store(after)
			}
			return nil
		}})
		var first string
		read(t, a, path, "text/event-stream", func(part string, end func()) { first += part; end() })
		if !strings.HasPrefix(first, "event: snapshot\n") || !strings.Contains(first, `"id":"b"`) || !strings.Contains(first, "\nid: 7\n") {
			t.Errorf("%s begins with %s", path, first)
		}
	}
}

func TestStreamWaitsForMinRev(t *testing.T) {
	var m moving
	m.Store(catalog.NewSnapshot(5, instanceOf("a", 1)))
	// Config.Await is not set, so the API has no way to block until the source has caught up.
	a := New(Config{Source: &m})
	var events []string
	read(t, a, "/v1/services/web?min_rev=7", "text/event-stream", func(part string, end func()) {
		if !strings.HasPrefix(part, ":") {
			events = append(events, part)
			end()
			return
		}
		m.Store(catalog.NewSnapshot(m.Load().Rev()+1, instanceOf("b", 1)))
		a.Changed(catalog.Change{New: m.Load(), Services: []catalog.ServiceName{{NS: "default", Name: "web"}}})
	})
	if len(events) != 1 || !strings.Contains(events[0], `"rev":7`) {
		t.Errorf("got %v", events)
	}
}

// Permissions are checked after the snapshot is taken, so a caller never sees changes made after a
// revocation.
func TestPermissionIsCheckedAfterSnapshot(t *testing.T) {
	for _, r := range routes() {
		if r.method != http.MethodGet || r.path == "/v1/openapi.json" || r.held { // a held request reads nothing
			continue
		}
		path := strings.NewReplacer("{service}", "web", "{id}", "a").Replace(r.path)
		if slices.ContainsFunc(r.query, func(p param) bool { return p.name == "service" }) {
			path += "?service=web"
		}
		if r.path == "/v1/heard" {
			path += "&rev=5"
		}
		for _, accept := range []string{"application/json", "text/event-stream"} {
			var last string
			m := moving{looked: func() { last = "the state" }}
			m.Store(catalog.NewSnapshot(5, instanceOf("a", 1)))
			a := New(Config{Source: &m, Permit: func(context.Context, string) error { last = "the permission"; return nil }})
			w := read(t, a, path, accept, func(_ string, end func()) {
				if last != "the permission" {
					t.Errorf("%s as %s: before it answers it looks at %s", path, accept, last)
				}
				end()
			})
			if w.Code != http.StatusOK {
				t.Errorf("%s: %d %s", path, w.Code, w.Body)
			}
		}
	}
}
