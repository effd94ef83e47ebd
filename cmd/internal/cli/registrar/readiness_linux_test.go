package registrar

import (
	"crypto/rand"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	testprogram "github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A notifyUnit runs the sidecar as a unit with Type=notify would. Its check passes after a call of
// heal.
type notifyUnit struct {
	*program
	t       *testing.T
	dir     string
	metrics string
	socket  *net.UnixConn
}

// startNotifyUnit starts a sidecar. Every call of systemctl prints the given text.
func startNotifyUnit(t *testing.T, systemctl, endpoint string, extra ...string) *notifyUnit {
	t.Helper()
	u := &notifyUnit{t: t, dir: t.TempDir(), metrics: cluster.FreeAddr(t)}
	must.Do(t, testprogram.WriteScript(filepath.Join(u.dir, "systemctl"), "#!/bin/sh\necho "+systemctl))

	var err error
	address := "@" + rand.Text()
	u.socket, err = net.ListenUnixgram("unixgram", &net.UnixAddr{Name: address, Net: "unixgram"})
	must.Do(t, err)
	t.Cleanup(func() { u.socket.Close() })

	args := append([]string{
		"run", "--name", "web", "--port", "8080", "--node", "h1", "--endpoints", endpoint, "--drain-delay", "9m",
		"--check", "exec:ls " + u.dir + "/healthy", "--check-interval", "1s", "--metrics-listen", u.metrics,
	}, extra...)
	prepare := fmt.Sprintf("unset INVOCATION_ID; export NOTIFY_SOCKET=%s PATH=%s:$PATH", address, u.dir)
	u.program = start(t, "registrar", underUnit(t, prepare, append(args, "--", "sleep", "1000")))
	return u
}

func (u *notifyUnit) heal() { must.Do(u.t, os.WriteFile(filepath.Join(u.dir, "healthy"), nil, 0o600)) }

// awaitNotification waits for a notification that contains want, and returns those before it.
func (u *notifyUnit) awaitNotification(want string) (earlier string) {
	u.t.Helper()
	must.Do(u.t, u.socket.SetReadDeadline(time.Now().Add(waitTimeout)))
	for buf := make([]byte, 4096); ; {
		n, err := u.socket.Read(buf)
		if err != nil {
			u.t.Fatalf("no notification with %q: %v\n%s", want, err, earlier)
		}
		if strings.Contains(string(buf[:n]), want) {
			return earlier
		}
		earlier += string(buf[:n]) + "\n"
	}
}

// staysUnreadyUntil is like awaitNotification, but requires that the sidecar is not ready yet.
func (u *notifyUnit) staysUnreadyUntil(want string) {
	u.t.Helper()
	if earlier := u.awaitNotification(want); strings.Contains(earlier, "READY=1") {
		u.t.Fatalf("the sidecar was ready before %q:\n%s", want, earlier)
	}
	u.wantProbe("/readyz", http.StatusServiceUnavailable)
	u.wantProbe("/registered", http.StatusServiceUnavailable)
}

func (u *notifyUnit) wantProbe(path string, want int) {
	u.t.Helper()
	if got := statusOf(u.t, http.MethodGet, "http://"+u.metrics+path); got != want {
		u.t.Errorf("%s: got the status %d, want %d", path, got, want)
	}
}

// statusOf returns the status of the response to a request, or 0 if there is none.
func statusOf(t *testing.T, method, address string) int {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, address, nil)
	must.Do(t, err)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	return resp.StatusCode
}

func TestTheSidecarIsReadyFromItsListingOn(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	u := startNotifyUnit(t, "NotifyAccess=main", s.client)
	u.staysUnreadyUntil("STATUS=waiting for the check exec")

	u.heal()
	u.awaitNotification("READY=1")
	u.wantProbe("/readyz", http.StatusOK)
	w.await(t, "h1-web=PASSING", waitTimeout)

	u.signal(t, syscall.SIGTERM)
	w.await(t, "h1-web=DRAINING", waitTimeout)
	s.kill()
	u.wantProbe("/registered", http.StatusOK)
}

func TestAnOutageStopsARolloutButDoesNotTimeOut(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	s.kill()
	u := startNotifyUnit(t, "running", s.client, "--addr", "127.0.0.1")
	u.staysUnreadyUntil("STATUS=waiting for the check")

	u.heal()
	for range 7 { // longer than a boot would wait
		u.staysUnreadyUntil("EXTEND_TIMEOUT_USEC=")
	}
	s.start(t)
	u.awaitNotification("READY=1")
}

// Without --addr, a sidecar needs its local agent or member even to run its checks.
func TestAnOutageDoesNotHangTheBoot(t *testing.T) {
	slot.Parallel(t)
	u := startNotifyUnit(t, "starting", "127.0.0.1:1")
	u.heal()
	u.awaitNotification("READY=1")
	u.wantProbe("/registered", http.StatusServiceUnavailable)
}

func TestACrashedSidecarsHealthDoesNotMakeItsSuccessorReady(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	flags := []string{"--lease-file", filepath.Join(t.TempDir(), "lease"), "--ttl", "1m"}
	first := launch(t, "registrar", webArgs(s, append(flags, nominal)...)...)
	watch(t, s).await(t, "h1-web=PASSING", waitTimeout)
	first.signal(t, syscall.SIGKILL)
	first.end(t)

	u := startNotifyUnit(t, "NotifyAccess=main", s.client, append(flags, "--fall", "100")...)
	u.staysUnreadyUntil("healthy") // the output of the check names the file
	u.heal()
	u.awaitNotification("READY=1")
}

func TestOnlyTheCommandCanReportUnlessTheAddressWasChosen(t *testing.T) {
	slot.Parallel(t)
	for flag, want := range map[string]int{
		"--log-level=debug":      http.StatusForbidden,
		"--api-http=127.0.0.1:0": http.StatusNoContent,
	} {
		const script = `echo url=$MUSTER_REGISTRAR_URL; exec sleep 60`
		p := launch(t, "registrar", wrap([]string{"--check", "ttl:1m", flag}, script)...)
		_, given, _ := strings.Cut(p.await(t, "url="), "url=")
		cluster.Eventually(t, waitTimeout, 20*time.Millisecond, "the command's report counts", func() bool {
			return statusOf(t, http.MethodPut, given+"/v1/pass/ttl") == http.StatusNoContent
		})
		p.await(t, "check changed")

		u, err := url.Parse(given)
		must.Do(t, err)
		if got := statusOf(t, http.MethodPut, "http://"+u.Host+"/v1/fail/ttl"); got != want {
			t.Errorf("%s: a report to the bare port got the status %d, want %d", flag, got, want)
		}

		p.mu.Lock()
		if output := strings.Join(p.all, "\n"); u.Path != "" && strings.Count(output, u.Path[1:]) != 1 {
			t.Errorf("the log has the secret:\n%s", output)
		}
		p.mu.Unlock()
	}
}
