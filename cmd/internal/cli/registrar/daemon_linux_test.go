package registrar

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// forker leaves a process in a session of its own, which runs until the folder of the script is deleted.
// Its arguments are the port, and whether that opens "before" or "after" the fork, or "never". It exits
// once the file "exit" exists.
const forker = `import os, socket, sys, time
port, when, folder = int(sys.argv[1]), sys.argv[2], os.path.dirname(__file__)
if when == "before": listener = socket.create_server(("127.0.0.1", port))
parent = os.getpid()
if os.fork():
    while not os.path.exists(folder + "/exit"): time.sleep(0.01)
    os._exit(0)
os.setsid(); os.close(1); os.close(2)
while os.getppid() == parent: time.sleep(0.01)
if when == "after": listener = socket.create_server(("127.0.0.1", port))
while os.path.exists(folder): time.sleep(0.05)
`

// startForker runs forker under a sidecar. Its first process exits when exit is called.
func startForker(t *testing.T, s *server, when string, flags ...string) (_ *program, exit func()) {
	t.Helper()
	_, port, _ := strings.Cut(cluster.FreeAddr(t), ":")
	python, script, _ := strings.Cut(writePython(t, forker), " ")
	args := []string{"run", "--name=web", "--node=h1", "--endpoints", s.client, "--port", port}
	p := launch(t, "registrar", slices.Concat(args, flags, []string{"--", python, script, port, when})...)
	return p, func() { must.Do(t, os.WriteFile(filepath.Join(filepath.Dir(script), "exit"), nil, 0o600)) }
}

func TestACommandThatDaemonizesFailsItsSidecar(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	for when, want := range map[string]int{"before": 1, "after": 1, "never": 0} {
		p, exit := startForker(t, s, when, "--check=ttl:1h")
		exit()
		if got := p.end(t); got != want {
			t.Errorf("with a port that opens %s the fork, the exit code is %d; want %d", when, got, want)
		}
	}
}

func TestAListedCommandMayLeaveASuccessor(t *testing.T) {
	slot.Parallel(t)
	metrics := cluster.FreeAddr(t)
	p, exit := startForker(t, startServer(t), "before", "--metrics-listen", metrics)
	cluster.Eventually(t, waitTimeout, 20*time.Millisecond, "the instance is ready", func() bool {
		resp, err := http.Get("http://" + metrics + "/registered") //nolint:noctx // the server is local
		return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
	})

	exit()
	if got := p.end(t); got != 0 || !p.printed("listens without being registered") {
		t.Errorf("got the exit code %d, want 0 and a warning", got)
	}
}
