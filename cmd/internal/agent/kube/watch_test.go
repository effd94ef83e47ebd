package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A handlerTransport serves requests without a network, so that it works with synctest.
type handlerTransport http.HandlerFunc

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	h(w, r)
	return w.Result(), nil
}

func newTestAPI(t *testing.T, handle http.HandlerFunc) *apiClient {
	c := &apiClient{"test://api", filepath.Join(t.TempDir(), "token"), new(http.Transport)}
	c.transport.RegisterProtocol("test", handlerTransport(handle))
	if err := os.WriteFile(c.tokenFile, []byte("token"), 0o600); err != nil {
		t.Fatal(err)
	}
	return c
}

func TestAnOverloadedServerIsLeftAlone(t *testing.T) {
	const (
		list     = `{"metadata": {"resourceVersion": "1"}}`
		bookmark = `{"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "2"}}}`
		event    = `{"type": "ERROR", "object": {"code": 429, "details": {"retryAfterSeconds": 7}}}`
	)
	for _, c := range []struct {
		name         string
		request      int // the request that fails: 0 is the list, and 1 the watch
		code         int
		header, body string
		wait         time.Duration
		version      string // of the next request, which is a list if this is empty
	}{
		{"list", 0, 429, "10", "", 10 * time.Second, ""},
		{"watch", 1, 429, "10", "", 10 * time.Second, "1"},
		{"delay in the body", 1, 429, "", `{"details": {"retryAfterSeconds": 5}}`, 5 * time.Second, "1"},
		{"no delay", 1, 429, "", "busy", time.Second, "1"},
		{"negative delay", 1, 429, "-5", "", time.Second, "1"},
		{"huge delay", 1, 429, "999999999", "", maxRetryAfter, "1"},
		{"event", 1, 200, "", bookmark + event, 7 * time.Second, "2"},
		{"unavailable for a time", 1, 503, "3", "", 3 * time.Second, "1"},
		{"unavailable", 1, 503, "", "", 0, "1"},
		{"timeout of a balancer", 1, 504, "", "", 0, "1"},
		{"broken connection", 1, 200, "", bookmark + `{"type": "MOD`, 0, "2"},
		{"version too new", 1, 504, "1", `{"details": {"causes": [{"reason": "ResourceVersionTooLarge"}]}}`, 0, ""},
		{"version too old", 1, 410, "", "", 0, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			s, requests, began := &Source{cfg: Config{Logger: slog.New(slog.DiscardHandler)}}, 0, time.Now()
			s.api = newTestAPI(t, func(w http.ResponseWriter, r *http.Request) {
				switch requests++; {
				case requests <= c.request:
					fmt.Fprint(w, list)
				case requests == c.request+1:
					w.Header().Set("Retry-After", c.header)
					w.WriteHeader(c.code)
					fmt.Fprint(w, c.body)
				default:
					wait, version := time.Since(began).Truncate(time.Second), r.FormValue("resourceVersion")
					if wait != c.wait || version != c.version {
						t.Errorf("%s: got %q after %v, want %q after %v", c.name, version, wait, c.version, c.wait)
					}
					cancel()
				}
			})
			s.followPods(ctx)
		})
	}
}

func TestPassedGatesOutlastEventsListsAndRestarts(t *testing.T) {
	encode := func(v any) string {
		data, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		return string(data)
	}
	version := func(name, status string) *pod { return newPod(name, gated(otherGate, status)) }
	list := func(name, status string) string {
		return encode(object{"metadata": object{"resourceVersion": "1"}, "items": []*pod{version(name, status)}})
	}
	event := func(status string) string {
		p := version("a", status)
		p.Metadata.ResourceVersion = "2"
		return encode(object{"type": "MODIFIED", "object": p})
	}
	const expired = `{"type": "ERROR", "object": {"code": 410}}`
	held := version("a", "False")
	held.PassedGates = []string{otherGate}

	for _, c := range []struct {
		name    string
		saved   *pod
		replies []string
		held    bool
	}{
		{"never true", nil, []string{list("a", "False"), event("False")}, false},
		{"briefly true", nil, []string{list("a", "False"), event("True") + event("False")}, true},
		{"listed again", nil, []string{list("a", "True"), expired, list("a", "False")}, true},
		{"another pod", nil, []string{list("b", "True"), expired, list("a", "False")}, false},
		{"saved while true", version("a", "True"), []string{list("a", "False")}, true},
		{"saved while held", held, []string{list("a", "False")}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			s, uid := &Source{cfg: Config{Logger: slog.New(slog.DiscardHandler)}}, held.Metadata.UID
			if err := json.Unmarshal([]byte(encode(map[string]entry{uid: {Pod: c.saved}})), &s.mu.saved); err != nil {
				t.Fatal(err)
			}
			s.api = newTestAPI(t, func(w http.ResponseWriter, _ *http.Request) {
				if len(c.replies) == 0 {
					cancel()
					return
				}
				fmt.Fprint(w, c.replies[0])
				c.replies = c.replies[1:]
			})

			s.followPods(ctx)
			if got := s.mu.pods[uid].whyUnready(); strings.Contains(got, otherGate) != c.held {
				t.Errorf("%s: got %q, want held %t", c.name, got, c.held)
			}
		})
	}
}
