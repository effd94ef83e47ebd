package ctl

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAnErrorPageIsStoredButNotDisplayed(t *testing.T) {
	slot.Parallel(t)
	const page = "<!DOCTYPE html>\n<html><body>Service unavailable</body></html>\n"
	var body atomic.Value // empty while the service is healthy
	body.Store(page)
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if text := body.Load(); text != "" {
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprint(w, text)
		}
	}))
	t.Cleanup(app.Close)
	address, _ := url.Parse(app.URL)

	sh := newShell(t)
	file := filepath.Join(t.TempDir(), "registrar.yaml")
	config := fmt.Sprintf("node: {name: h1}\nservices: [{name: web, id: a, addr: %s, ports: {http: %s}, "+
		"checks: [{http: /, interval: 100ms, hide_body: false}]}]", address.Hostname(), address.Port())
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	sidecar, err := program.Start(program.NewOutput(), t.TempDir(), nil, sh.binary, "registrar",
		"--endpoints", sh.endpoint, "--config", file)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(sidecar.Kill)

	await := func(args, want string) {
		t.Helper()
		cluster.Eventually(t, testTimeout, 50*time.Millisecond, want+" in the output of "+args, func() bool {
			return strings.Contains(sh.piped(args).stdout, want)
		})
	}
	requireShortened := func(commands ...string) {
		t.Helper()
		for _, args := range commands {
			await(args, "Service unavailable")
			if got := sh.typed(args).stdout; !strings.Contains(got, "503 from "+app.URL) || strings.Contains(got, "<") {
				t.Errorf("%s: want the status without the page, got:\n%s", args, got)
			}
			if got := sh.typed(args + " -w simple").stdout; !strings.Contains(got, "Service unavailable") {
				t.Errorf("%s -w simple: want the page, got:\n%s", args, got)
			}
		}
	}

	requireShortened("node show h1") // the instance is still starting
	body.Store("")
	await("service show web", "PASSING")
	body.Store(page)
	await("service show web", "CRITICAL")
	requireShortened("explain service web", "node show h1", "doctor")

	if log := sidecar.Log(); !strings.Contains(log, "503 from "+app.URL) || strings.Contains(log, "DOCTYPE") {
		t.Errorf("want the status without the page in the log, got:\n%s", log)
	}

	body.Store("no database\n")
	await("explain service web", "no database")
	if got := sh.typed("explain service web").stdout; !strings.Contains(got, "/: no database") {
		t.Errorf("want the plain body, got:\n%s", got)
	}
}
