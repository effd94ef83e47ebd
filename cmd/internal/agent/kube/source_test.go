package kube

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
)

// These tests cover what is hard to provoke in a real API server. Package ecosystem has the others.

func newTestSource(t *testing.T, handle http.HandlerFunc) *Source {
	server, token := httptest.NewServer(handle), filepath.Join(t.TempDir(), "token")
	t.Cleanup(server.Close)
	if err := os.WriteFile(token, []byte("token"), 0o600); err != nil {
		t.Fatal(err)
	}
	api := &apiClient{server.URL, token, new(http.Transport)}
	return &Source{cfg: Config{Logger: slog.New(slog.DiscardHandler)}, api: api}
}

func TestWatchResumesOrListsAgain(t *testing.T) {
	script := []struct{ version, reply string }{
		{"", `{"metadata": {"resourceVersion": "1"}, "items": [{"metadata": {"uid": "old"}}]}`},
		{"1", `{"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "2"}}}`},
		{"2", `{"type": "ERROR", "object": {"status": "Failure", "code": 410}}`},
		{"", `{"metadata": {"resourceVersion": "9"}, "items": [{"metadata": {"uid": "new"}}]}`},
		{"9", `{"type": "DELE`},
		{"9", `{"type": "ERROR", "object": {"status": "Failure", "code": 410}}`},
		{"", `{}`},
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var requests atomic.Int64
	s := newTestSource(t, func(w http.ResponseWriter, r *http.Request) {
		i := int(requests.Add(1)) - 1
		if i >= len(script) {
			cancel()
			return
		}
		if got := r.FormValue("resourceVersion"); got != script[i].version {
			t.Errorf("request %d has version %q, want %q", i, got, script[i].version)
		}
		fmt.Fprint(w, script[i].reply)
	})
	s.followPods(ctx)
	if len(s.mu.pods) != 1 || s.mu.pods["new"] == nil {
		t.Errorf("got %v, want only the new pod", s.mu.pods)
	}
}

func TestGatePatchesHavePreconditions(t *testing.T) {
	for status, want := range map[string]string{"True": `{"uid":"u"}`, "False": `{"resourceVersion":"7","uid":"u"}`} {
		s := newTestSource(t, func(_ http.ResponseWriter, r *http.Request) {
			if got, _ := io.ReadAll(r.Body); !strings.Contains(string(got), want) {
				t.Errorf("got %s, want %s", got, want)
			}
		})
		p := &pod{Metadata: metadata{UID: "u", ResourceVersion: "7"}}
		if err := s.api.setGate(t.Context(), p, status, "", ""); err != nil {
			t.Error(err)
		}
	}
}

func TestSavedPodsResumeUnlessKnownToHaveExpired(t *testing.T) {
	s := &Source{cfg: Config{Client: membertest.Open(t).Client(t)}}
	s.entries.Store(&map[string]entry{"u": {Pod: new(pod), Refs: []registry.Ref{{NS: "shop", Svc: "web", ID: "a"}}}})
	if pods := s.resumePods(t.Context()); len(pods) != 0 {
		t.Error("an expired pod was resumed")
	}

	unanswered, cancel := context.WithCancel(t.Context())
	cancel()
	if pods := s.resumePods(unanswered); len(pods) != 1 {
		t.Error("a pod was dropped without an answer from the cluster")
	}
}
