package registrar

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	lib "github.com/musterhq/muster/registrar"
)

func TestEachFormOfCheckIsParsed(t *testing.T) {
	tls := new(registry.CheckTLS)
	for text, want := range map[string]lib.CheckConfig{
		"https:/up":              {HTTP: "/up", TLS: tls},
		"https://h/up":           {HTTP: "https://h/up"},
		"tls":                    {TCP: "tcp", TLS: tls},
		"udp":                    {UDP: "udp"},
		"grpc":                   {GRPC: "grpc"},
		"grpc:/shop.Cart":        {GRPC: "grpc/shop.Cart"},
		"grpcs://h:1/shop.Cart":  {GRPC: "h:1/shop.Cart", TLS: tls},
		"exec:test -e /a":        {Exec: &[]string{"test", "-e", "/a"}},
		"exec:a && b":            {Exec: &[]string{"/bin/sh", "-c", "a && b"}},
		"exec:A=b ready":         {Exec: &[]string{"/bin/sh", "-c", "A=b ready"}},
		"exec:ready --a=b":       {Exec: &[]string{"ready", "--a=b"}},
		"alias:db":               {Alias: "db"},
		"{http: /, interval: 1}": {HTTP: "/", Interval: time.Second},

		"{http: /, redirects: false, hide_body: false}": {HTTP: "/", NoRedirects: true, StoreBody: true},
	} {
		if got, err := parseCheck(text); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v, want %+v", text, got, err, want)
		}
	}
}

func TestALonePortIsNamedIfAPlainHTTPCheckRequestsIt(t *testing.T) {
	for flags, want := range map[string]string{
		"80 http:/":                   "http",
		"80 http://localhost/":        "http",
		"81 http://127.0.0.1:81/":     "http",
		"81 http://192.0.2.1:81/":     "http",
		"81 http://192.0.2.99:81/":    "",
		"81 http://127.0.0.1:8008/":   "",
		"81 https:/":                  "",
		"81 https://127.0.0.1:81/":    "",
		"81 tcp":                      "",
		"81 grpc:81/shop.Cart":        "",
		"a=80 b=81 tcp:81":            "a b",
		"web=80 http:/":               "web",
		"a=80 b=81 http://localhost/": "a b",
	} {
		words := strings.Fields(flags)
		f := runFlags{name: "web", addr: "192.0.2.1", ports: words[:len(words)-1], checks: words[len(words)-1:]}
		cfg := must.Get(f.config())
		must.Do(t, errors.Join(cfg.Normalize(), cfg.Validate()))
		if got := strings.Join(slices.Sorted(maps.Keys(cfg.Services[0].Ports)), " "); got != want {
			t.Errorf("%s: got the names %q, want %q", flags, got, want)
		}
	}
}

func TestTheSidecarRunsGRPCAndTLSChecks(t *testing.T) {
	slot.Parallel(t)
	secure := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer secure.Close()
	l, app, status := must.Get(net.Listen("tcp", "127.0.0.1:0")), grpc.NewServer(), health.NewServer()
	grpc_health_v1.RegisterHealthServer(app, status)
	go app.Serve(l)
	defer app.Stop()

	s := startServer(t)
	w := watch(t, s)
	launch(t, "registrar", webArgs(s, "--check-interval=1s", "--fall=1", "--check=grpc:"+l.Addr().String(),
		fmt.Sprintf("--check={http: %q, tls: {skip_verify: true}}", secure.URL),
		fmt.Sprintf("--check={tcp: %q, tls: {skip_verify: true}}", secure.Listener.Addr()),
		"--check=tcp:"+l.Addr().String(), "--", "sleep", "1000")...)
	w.await(t, "h1-web=PASSING", waitTimeout)
	status.Shutdown()
	w.await(t, "h1-web=CRITICAL", waitTimeout)
}

func TestExitCodeOneFailsAnExecCheck(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	ready := filepath.Join(t.TempDir(), "ready")
	must.Do(t, os.WriteFile(ready, nil, 0o600))
	launch(t, "registrar", webArgs(s, "--check-interval=200ms", "--check=exec:test -e "+ready)...)
	w.await(t, "h1-web=PASSING", waitTimeout)

	must.Do(t, os.Remove(ready))
	w.await(t, "h1-web=CRITICAL", waitTimeout)
}

func TestTheReaperLeavesAnExecCheckItsResult(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	runs := filepath.Join(t.TempDir(), "runs")
	check := "{exec: [/bin/sh, -c, 'echo >> " + runs + "; exit 1'], warn_codes: [1]}"
	p := launch(t, "registrar", webArgs(s, "--check-interval=100ms", "--check", check,
		"--fall=1", "--", "sh", "-c", "while :; do (true &); sleep 0.05; done")...)
	w.await(t, "h1-web=WARNING", waitTimeout)

	cluster.Eventually(t, waitTimeout, 50*time.Millisecond, "the check has run 20 times", func() bool {
		return len(must.Get(os.ReadFile(runs))) >= 20
	})
	if p.printed("no child processes") {
		t.Error("the check lost its exit status")
	}
}
