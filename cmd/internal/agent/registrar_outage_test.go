package agent

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestReadersFollowTheHostsChecksDuringAnOutage(t *testing.T) {
	slot.Parallel(t)
	for _, follow := range []string{"all", "used"} {
		t.Run(follow, func(t *testing.T) { testOwnChecksDuringAnOutage(newFixture(t), follow) })
	}
}

func testOwnChecksDuringAnOutage(f *fixture, follow string) {
	var failing atomic.Bool
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if failing.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer app.Close()
	f.putInstance("web", "10.0.0.7")
	f.done(f.root.Put(f.ctx, "title", []byte("upstreams")))
	f.write("in", `{{key "title"}} {{range service "web"}}{{.Address}} {{end}}`)
	f.start(withReaders + fmt.Sprintf(`follow: %s
node-addr: 127.0.0.1
templates: [{source: in, dest: out}]
services:
- {name: web, ports: {http: %d}, checks: [{http: /, interval: 1s, fall: 1, rise: 1}]}
- {name: alone, ports: {http: %[2]d}, checks: [{http: /, interval: 1s, fall: 1, rise: 1}]}
`, follow, app.Listener.Addr().(*net.TCPAddr).Port))

	get := func(flag, path string, headers ...string) string {
		r := f.send(flag, "GET "+path, headers...)
		defer r.Body.Close()
		body, err := io.ReadAll(r.Body)
		f.ok(err)
		return string(body)
	}
	awaitOwnInstance := func(listed bool) {
		f.Helper()
		for name, read := range map[string]func() string{
			"DNS":      func() string { return f.dig("web.svc.muster.internal.") },
			"HTTP":     func() string { return get("http-listen", "/v1/services/web") },
			"Consul":   func() string { return get("consul-listen", "/v1/health/service/web?passing") },
			"template": func() string { text, _ := os.ReadFile(f.path("out")); return string(text) },
		} {
			f.await(fmt.Sprintf("%s lists the host's instance: %t", name, listed), func() bool {
				got := read()
				return strings.Contains(got, "10.0.0.7") && strings.Contains(got, "127.0.0.1") == listed
			})
		}
	}
	awaitOwnInstance(true)
	f.awaitAnswer("alone.svc.muster.internal.", "127.0.0.1")
	tag := f.wantReply("http-listen", "GET /v1/services/web", http.StatusOK, "").Get("ETag")

	f.stopMember()
	f.awaitAnswer("web.svc.muster.internal.", "Stale Answer")
	failing.Store(true)
	awaitOwnInstance(false)
	f.wantReply("http-listen", "GET /v1/services/web", http.StatusOK, "10.0.0.7", "If-None-Match", tag)
	f.await("the last instance is suspect", func() bool {
		return strings.Contains(get("http-listen", "/v1/services/alone"), "SUSPECT")
	})
	f.awaitAnswer("alone.svc.muster.internal.", "127.0.0.1")
	f.wantReply("consul-listen", "GET /v1/health/service/alone?passing", http.StatusOK, "127.0.0.1")

	failing.Store(false)
	awaitOwnInstance(true)
}

func TestWithdrawnInstancesLeaveDuringAnOutage(t *testing.T) {
	f := newFixture(t)
	f.write("up", "")
	f.write("health", "")
	app := httptest.NewServer(http.FileServer(http.Dir(f.dir)))
	defer app.Close()
	define := func(service, id, path string) string {
		return fmt.Sprintf("- {name: %s, id: %s, ports: {http: %d}, checks: [{http: %s, interval: 1s, fall: 1}]}\n",
			service, id, app.Listener.Addr().(*net.TCPAddr).Port, path)
	}
	settings := withReaders + "node-addr: 127.0.0.1\nservices:\n" + define("file", "a", "/health")
	f.start(settings + define("removed", "a", "/up") + define("replaced", "a", "/up") + define("typo", "a", "/up"))
	for _, service := range []string{"file", "removed", "replaced", "typo"} {
		f.awaitAnswer(service+".svc.muster.internal.", "127.0.0.1")
	}
	awaitGone := func(service string) {
		f.Helper()
		f.await(service+" has left", func() bool {
			return !strings.Contains(f.dig(service+".svc.muster.internal."), "127.0.0.1")
		})
	}

	f.stopMember()
	f.awaitAnswer("file.svc.muster.internal.", "Stale Answer")
	f.ok(os.Remove(f.path("health")))
	awaitGone("file")

	f.configure(settings + define("replaced", "b", "/up") + define("typo", "a", "/pu"))
	f.done(f.command("reload"))
	awaitGone("removed")
	f.wantReply("http-listen", "GET /v1/services/replaced", http.StatusOK, "127.0.0.1")
	f.await("the instance with a mistyped check is suspect", func() bool {
		r := f.send("http-listen", "GET /v1/services/typo")
		defer r.Body.Close()
		body, err := io.ReadAll(r.Body)
		f.ok(err)
		return strings.Contains(string(body), "SUSPECT")
	})

	f.ok(os.Remove(f.path("up")))
	awaitGone("replaced")
}
