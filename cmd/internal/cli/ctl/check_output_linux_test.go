package ctl

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

func TestAnErrorPageIsStoredButNotDisplayed(t *testing.T) {
	t.Parallel()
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
	sidecar, err := program.Start(program.NewOutput(), t.TempDir(), nil, sh.binary, "registrar", "run",
		"--endpoints", sh.endpoint, "--name=web", "--id=a", "--node=h1", "--addr", address.Hostname(),
		"--port", address.Port(), "--check=http:/", "--check-interval=100ms", "--drain-delay=0", "--", "sleep", "600")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = sidecar.Cmd.Process.Signal(syscall.SIGTERM) // SIGKILL would leave its command behind
		sidecar.ExitsWithin(testTimeout)
		sidecar.Kill()
	})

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
