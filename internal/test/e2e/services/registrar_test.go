package services

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// These tests cover common mistakes of new registrar users and the resulting messages.

// awaitCommandOutput reruns a command until it prints text.
func awaitCommandOutput(t *testing.T, text string, args ...string) {
	t.Helper()
	last := ""
	defer func() {
		if t.Failed() {
			t.Logf("last output of muster %v:\n%s", args, last)
		}
	}()
	harness.Eventually(t, strings.Join(args, " ")+" prints "+text, func() bool {
		r := harness.RunProgram(t, nil, "", harness.Muster, args...)
		last = r.Stdout + r.Stderr
		return strings.Contains(last, text)
	})
}

func TestPendingInstanceReasonAppearsInListShowAndLog(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1)
	m := c.Members[0]
	backend := httptest.NewServer(http.NotFoundHandler())
	defer backend.Close()
	port := backend.URL[strings.LastIndexByte(backend.URL, ':')+1:]
	p := harness.StartSidecar(t, c, "web", "--port=http="+port, "--check=http:/healthz")
	closed := harness.FreePort(t)
	harness.StartSidecar(t, c, "db", "--port="+closed[strings.LastIndexByte(closed, ':')+1:], "--check=tcp")
	want := "waiting for the health check to pass for the first time: 404 from " + backend.URL + "/healthz"
	awaitCommandOutput(t, "default, web, 0, 1, web-1: "+want, "ctl", "--endpoints="+m.Client, "service", "list")
	awaitCommandOutput(t, "web-1, STARTING, ", "ctl", "--endpoints="+m.Client, "service", "show", "web")
	awaitCommandOutput(t, want, "ctl", "--endpoints="+m.Client, "service", "show", "web")
	awaitCommandOutput(t, closed+": connect: connection refused", "ctl", "--endpoints="+m.Client, "service", "show", "db")
	if err := p.AwaitLine(harness.Within(t, harness.WaitTimeout), want); err != nil {
		t.Errorf("the log: %v", err)
	}
	harness.AwaitAnswer(t, m.DNS, harness.WebName, 0)
}

func TestSecondRegistrarOfNodeTakesOver(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1)
	first := harness.StartSidecar(t, c, "web", "--port=http=8080", "--node=h1")
	harness.AwaitAnswer(t, c.Members[0].DNS, harness.WebName, 1)
	second := harness.StartSidecar(t, c, "web", "--port=http=8080", "--node=h1")
	for p, warning := range map[*harness.Process]string{
		first:  "two registrars use this node name, and the newer registrar has taken over the instances",
		second: "took over instances from another registrar with the same node name; if it is still running, stop one of the two",
	} {
		if err := p.AwaitLine(harness.Within(t, harness.WaitTimeout), warning); err != nil {
			t.Error(err)
		}
	}
	second.Signal(t, syscall.SIGTERM)
	second.Wait(t, harness.WaitTimeout)
	began := time.Now()
	harness.AwaitAnswer(t, c.Members[0].DNS, harness.WebName, 1)
	t.Logf("the instance was back %v after the second registrar exited", time.Since(began))
}

func TestRegistrarExitsPromptlyDuringOutage(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1)
	patient, hurried := harness.StartSidecar(t, c, "web", "--port=http=8080"),
		harness.StartSidecar(t, c, "db", "--port=5432", "--drain-delay=1m")
	harness.AwaitAnswer(t, c.Members[0].DNS, harness.WebName, 1)
	harness.AwaitAnswer(t, c.Members[0].DNS, "db.default.svc.muster.internal.", 1)
	hurried.Signal(t, syscall.SIGTERM) // the registrar starts its one-minute drain
	hurried.Await(t, harness.WaitTimeout, "draining")
	c.Members[0].Kill()
	patient.Signal(t, syscall.SIGTERM)
	hurried.Signal(t, syscall.SIGTERM)
	began := time.Now()
	hurried.Wait(t, harness.WaitTimeout)
	t.Logf("exit after two signals: %v", time.Since(began))
	patient.Wait(t, harness.WaitTimeout)
	t.Logf("exit after one signal: %v", time.Since(began))
}

// The test runs in a network namespace where a second address on loopback acts as the host's
// external address.
func TestRegistrarOnMemberHostRegistersExternalAddress(t *testing.T) {
	slot.Parallel(t)
	prereq.Namespaces(t)
	script := `set -e
ip link set lo up; ip addr add 10.9.8.7/32 dev lo
$0 server --name m --allow-insecure --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://10.9.8.7:2379 > server.log 2>&1 & server=$!
$0 registrar run --name w --id w-1 --port 80 > registrar.log 2>&1 & registrar=$!
for i in $(seq 200); do $0 ctl service show w 2> /dev/null && break; sleep 0.1; done
kill $registrar; wait $registrar || true; kill -9 $server; wait $server || true
cat registrar.log`
	r := harness.RunProgram(t, nil, "", "unshare", "-rn", "bash", "-c", script, harness.Muster)
	for _, want := range []string{"w-1, PASSING, ", ", 10.9.8.7:80/tcp, ", "at=10.9.8.7:80/tcp"} {
		if !strings.Contains(r.Stdout, want) {
			t.Errorf("no %q in\n%s%s", want, r.Stdout, r.Stderr)
		}
	}
}

func TestARegistrarsConfigurationIsRefusedInOneLine(t *testing.T) {
	slot.Parallel(t)
	file := filepath.Join(t.TempDir(), "registrar.yaml")
	for text, want := range map[string]string{
		"services: []\nlease:\n  tll: 1": "line 3: lease: unknown field \"tll\": valid fields are ttl, file",
		"lease: {ttl: 1s}\nservices: []": "lease.ttl: 1s is out of range: use 3s to 1h",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		r := harness.RunProgram(t, nil, "", harness.Muster, "registrar", "--config", file)
		if line := "muster: " + file + ": " + want + "\n"; r.Code == 0 || r.Stderr != line {
			t.Errorf("%q: exit code %d, %q, want %q", text, r.Code, r.Stderr, line)
		}
	}
}
