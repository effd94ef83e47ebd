package registrar

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// toggler is a server that opens or closes its port on each SIGHUP, and exits if it gets a
// connection. Its arguments are the address, the port, and optionally a statement to run first.
const toggler = `
import ctypes, signal, socket, sys
exec("".join(sys.argv[3:]))
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
print("toggler runs", flush=True)
while signal.sigwait([signal.SIGHUP]):
    with socket.create_server((sys.argv[1], int(sys.argv[2]))) as s:
        s.setblocking(False)
        signal.sigwait([signal.SIGHUP])
        try: s.accept(); sys.exit("got a connection")
        except BlockingIOError: pass
`

func TestACommandGetsTrafficOnlyWhileItListens(t *testing.T) {
	slot.Parallel(t)
	python := prereq.Program(t, "python3")
	for name, c := range map[string]struct{ addr, listens, first string }{
		"beside another copy": {addr: "127.0.0.3", listens: "127.0.0.3 PORT"},
		"translated address":  {addr: "192.0.2.1", listens: "127.0.0.3 PORT"},
		"translated port":     {addr: "192.0.2.1", listens: "127.0.0.3 0"},
		"network namespace": {
			addr: "192.0.2.1", listens: "0.0.0.0 8080",
			first: fmt.Sprintf("assert not ctypes.CDLL(None).unshare(%d)", syscall.CLONE_NEWUSER|syscall.CLONE_NEWNET),
		},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			if c.first != "" {
				prereq.Namespaces(t)
			}
			other := must.Get(net.Listen("tcp", "127.0.0.2:0"))
			defer other.Close()
			port := fmt.Sprint(other.Addr().(*net.TCPAddr).Port)

			s := startServer(t)
			w := watch(t, s)
			args := []string{"run", "--name=web", "--node=h1", "--endpoints", s.client, "--addr", c.addr}
			args = append(args, "--port", port, "--check-interval=1h", "--", python, "-c", toggler)
			args = append(args, strings.Fields(strings.Replace(c.listens, "PORT", port, 1))...)
			p := launch(t, "registrar", append(args, c.first)...)
			p.await(t, "toggler runs")
			cluster.Eventually(t, waitTimeout, 20*time.Millisecond, "the port is found closed", func() bool {
				return p.printed("nothing listens on port " + port)
			})
			w.await(t, "h1-web=STARTING", waitTimeout)
			for _, want := range []string{"PASSING", "CRITICAL", "PASSING"} {
				p.signal(t, syscall.SIGHUP)
				w.await(t, "h1-web="+want, waitTimeout)
			}
		})
	}
}

func TestAPortThatAnotherProcessOpensCounts(t *testing.T) {
	slot.Parallel(t)
	engine := must.Get(net.Listen("tcp", "127.0.0.4:0"))
	defer engine.Close()
	s := startServer(t)
	w := watch(t, s)
	pidFile := filepath.Join(t.TempDir(), "pid")
	args := []string{
		"run", "--name=web", "--node=h1", "--endpoints", s.client, "--lease-file", filepath.Join(t.TempDir(), "lease"),
		"--addr=127.0.0.4", fmt.Sprint("--port=", engine.Addr().(*net.TCPAddr).Port), "--check-interval=1h",
		"--", "sh", "-c", "echo $$ > " + pidFile + "; echo command runs; exec sleep 1000",
	}
	p := launch(t, "registrar", args...)
	p.await(t, "command runs")
	w.await(t, "h1-web=PASSING", waitTimeout)

	// After a crash, the port's state replaces the adopted one. A standby must not take over yet.
	var pid int
	fmt.Sscan(string(must.Get(os.ReadFile(pidFile))), &pid)
	p.signal(t, syscall.SIGKILL)
	must.Do(t, syscall.Kill(pid, syscall.SIGKILL), engine.Close())
	p.end(t)
	launch(t, "registrar", args...)
	w.await(t, "h1-web=CRITICAL", waitTimeout)
	if h := w.Snapshot().Instance("default", "web", "h1-web").Health; !h.FailsProvisionally() {
		t.Errorf("got %+v, want a provisional failure", h)
	}
}
