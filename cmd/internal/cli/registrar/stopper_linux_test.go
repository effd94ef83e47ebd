package registrar

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// stagedServer is a server with a connection, and two children that report SIGTERM: "handler"
// catches it and "plain" dies of it. The server itself only reports the signal, and with "closes",
// closes its listener. Unless it "keeps" its connection, it closes that after two seconds.
const stagedServer = `import os, signal as s, socket, subprocess, sys, time
def say(text): os.write(1, f"event {text}\n".encode())
if sys.argv[1] == "handler":
    s.signal(s.SIGTERM, lambda *_: say("handler"))
    os.close(int(sys.argv[2]))
    while os.getppid() == int(sys.argv[3]): time.sleep(.05)
    sys.exit()
def stop(*_):
    say("command")
    if "closes" in sys.argv: listener.close()
    if "keeps" not in sys.argv: s.alarm(2)
s.signal(s.SIGTERM, stop)
s.signal(s.SIGALRM, lambda *_: (say("idle"), accepted.close()))
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
client = socket.create_connection(listener.getsockname())
accepted, _ = listener.accept()
r, w = os.pipe()
subprocess.Popen([sys.executable, __file__, "handler", str(w), str(os.getpid())], pass_fds=[w])
os.close(w); os.read(r, 1)
plain = subprocess.Popen(["sleep", "60"])
print("ready", flush=True)
plain.wait(); time.sleep(.5); say("plain")`

// writePython saves a program, and returns shell code that runs it.
func writePython(t *testing.T, code string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "app.py")
	if err := os.WriteFile(file, []byte(code), 0o600); err != nil {
		t.Fatal(err)
	}
	return prereq.Program(t, "python3") + " " + file
}

// events stops p, and returns the text of its lines that begin with "event".
func (p *program) events(t *testing.T, s syscall.Signal) string {
	t.Helper()
	p.signal(t, s)
	p.end(t)

	var events []string
	for _, line := range p.all {
		if event, ok := strings.CutPrefix(line, "event "); ok {
			events = append(events, event)
		}
	}
	return strings.Join(events, ", ")
}

func freePort(t *testing.T) string {
	t.Helper()
	_, port, _ := net.SplitHostPort(cluster.FreeAddr(t))
	return port
}

func TestTheDefaultStopFollowsThePorts(t *testing.T) {
	slot.Parallel(t)
	sidecar := online(t)
	for name, c := range map[string]struct{ args, flags, want string }{
		"a closed port":   {"closes", "--port=main=PORT", "command, idle, handler, plain"},
		"an open port":    {"", "--port=main=PORT", "command, handler, idle, plain"},
		"translated":      {"closes", "", "command, idle, handler, plain"},
		"half of timeout": {"closes keeps", "--port=main=PORT --stop-timeout=6s", "command, handler, plain"},
		"another copy":    {"closes", "--port=main=PORT", "command, idle, handler, plain"},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			port := freePort(t)
			if name == "another copy" {
				l, err := net.Listen("tcp", "127.0.0.2:"+port)
				if err != nil {
					t.Fatal(err)
				}
				defer l.Close()
			}

			script := fmt.Sprint("exec ", writePython(t, stagedServer), " ", port, " ", c.args)
			flags := strings.Fields("--id=c" + port + " " + strings.ReplaceAll(c.flags, "PORT", port))
			p := launch(t, "registrar", sidecar(script, flags...)...)
			p.await(t, "ready")
			if got := p.events(t, syscall.SIGTERM); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestTheDefaultStopSparesTheWorkersOfAStoppingServer(t *testing.T) {
	slot.Parallel(t)
	// The server has a connection, and a worker with a handler. It closes one of its two ports.
	program := writePython(t, `import os, signal as s, socket, subprocess, time
main, metrics = (socket.create_server(("127.0.0.1", 0)) for _ in range(2))
client = socket.create_connection(main.getsockname())
accepted, _ = main.accept()
def stop(*_):
    os.write(1, b"event server\n"); main.close(); time.sleep(2)
    os.write(1, b"event done\n"); worker.kill(); os._exit(0)
s.signal(s.SIGTERM, stop)
worker = subprocess.Popen(["sh", "-c", "trap 'echo event worker' TERM; echo ready; `+idle+`"])
time.sleep(60)`)
	sidecar := online(t)
	for name, script := range map[string]string{
		"command":   "exec " + program,
		"trap":      "trap : TERM; " + program,
		"forwarder": "trap 'kill $!; wait' TERM; " + program + " & wait",
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			p := launch(t, "registrar", sidecar(script, "--id", name)...)
			p.await(t, "ready")
			if got := p.events(t, syscall.SIGTERM); got != "server, done" {
				t.Errorf("got %q, want one signal for the server and none for its worker", got)
			}
		})
	}
}

func TestAConnectedServerWithoutAHandlerRunsForHalfOfTheTimeout(t *testing.T) {
	slot.Parallel(t)
	const answer = `time.sleep(6.5); os.write(1, b"event answer\n"); os._exit(0)`
	sidecar := online(t)
	for name, c := range map[string]struct{ timeout, code, want string }{
		"idle":   {"8s", `server.send(b"a"); time.sleep(60)`, "trap"},
		"paused": {"1h", `server.send(b"a"); ` + answer, "answer, trap"},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			program := writePython(t, `import os, socket, time
listener = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(listener.getsockname())
server, _ = listener.accept()
client.send(b"q"); server.recv(1)
print("ready", flush=True)
`+c.code)
			script := "trap 'echo event trap' TERM; " + program
			p := launch(t, "registrar", sidecar(script, "--id", name, "--stop-timeout="+c.timeout)...)
			p.await(t, "ready")
			if got := p.events(t, syscall.SIGTERM); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestTheDefaultStopLeavesACleanUpAlone(t *testing.T) {
	slot.Parallel(t)
	// The program either closes its port or removes its handler, and reports each signal.
	program := writePython(t, `import os, signal as s, socket, sys, time
listener = socket.create_server(("127.0.0.1", 0))
def stop(*_):
    os.write(1, b"event signal\n")
    listener.close() if sys.argv[1] == "closes" else s.signal(s.SIGTERM, s.SIG_DFL)
    time.sleep(2); os.write(1, b"event clean\n"); os._exit(0)
s.signal(s.SIGTERM, stop)
print("ready", flush=True); time.sleep(60)`)
	const forwarder = " & trap 'kill $!; wait' TERM; echo ready; wait"
	sidecar := online(t)
	for name, script := range map[string]string{
		"trap":     "trap 'echo event signal; sleep 2 && echo event clean; exit' TERM; echo ready; echo ready; " + idle,
		"closes":   program + " closes" + forwarder,
		"uncaught": program + " uncaught" + forwarder,
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			p := launch(t, "registrar", sidecar(script, "--id", name)...)
			p.await(t, "ready")
			p.await(t, "ready")
			if got := p.events(t, syscall.SIGTERM); got != "signal, clean" {
				t.Errorf("got %q, want one signal and a clean exit", got)
			}
		})
	}
}

func TestKnownServersGetTheirOwnSignal(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "bash", "setsid", "timeout")
	// This takes the title $1, and reports its first signal.
	server := filepath.Join(t.TempDir(), "server")
	code := `exec -a "$1" bash -c 'for s in TERM INT QUIT; do trap "trap \"\" $s; echo event $s; exit" $s; done
		echo ready; ` + idle + "'"
	if err := os.WriteFile(server, []byte(code), 0o600); err != nil {
		t.Fatal(err)
	}

	sidecar := online(t)
	for _, c := range []struct {
		script, flags string
		received      syscall.Signal
		want          string
	}{
		{"exec SERVER 'nginx: master process /usr/sbin/nginx'", "", syscall.SIGTERM, "QUIT"},
		{"exec SERVER /usr/sbin/nginx", "", syscall.SIGQUIT, "QUIT"},
		{"exec SERVER nginx", "--stop-signal=TERM", syscall.SIGINT, "TERM"},
		{"exec timeout 60 SERVER nginx", "", syscall.SIGTERM, "QUIT"},
		{"SERVER nginx; true", "", syscall.SIGQUIT, "QUIT"},
		{"SERVER nginx; true", "--kill-mode=group", syscall.SIGTERM, "QUIT"},
		{"setsid SERVER php-fpm8.2; true", "", syscall.SIGTERM, "QUIT"},
		{"exec SERVER /usr/bin/postgres", "--kill-mode=mixed", syscall.SIGTERM, "INT"},
		{"exec SERVER postgres_exporter", "", syscall.SIGTERM, "TERM"},
		{"SERVER 'postgres: checkpointer'; true", "", syscall.SIGTERM, "TERM"},
	} {
		script := strings.ReplaceAll(c.script, "SERVER", "bash "+server)
		p := launch(t, "registrar", sidecar("ulimit -c 0; "+script, strings.Fields(c.flags)...)...)
		p.await(t, "ready")
		if got := p.events(t, c.received); got != c.want || !p.printed("draining") {
			t.Errorf("%+v: got %q, and drained: %t", c, got, p.printed("draining"))
		}
	}
}

func TestPID1StopsEveryRemainingProcess(t *testing.T) {
	slot.Parallel(t)
	prereq.Namespaces(t)
	const (
		helper = `sh -c "trap '' USR1; trap 'sleep 0.3 && echo event clean; exit' TERM
			echo ready; while :; do sleep 0.05; done"`
		script = "trap exit USR1; " + helper + " & setsid -f " + helper + "; echo ready; " + idle
	)
	sidecar := online(t)
	for _, proc := range []string{"mount -t proc proc /proc", "true"} {
		// A background job ignores SIGINT. After SIGUSR1, the command exits by itself.
		for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGUSR1} {
			if proc == "true" && s != syscall.SIGTERM {
				continue // without /proc, those signals go to the whole group
			}

			args := []string{"-c", proc + ` && exec "$0" "$@"`, os.Args[0]}
			cmd := exec.Command("sh", append(args, sidecar(script, "--stop-timeout=1h")...)...)
			cmd.SysProcAttr = &syscall.SysProcAttr{
				Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWPID | syscall.CLONE_NEWNS,
				UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
			}
			p := start(t, "registrar", cmd)
			for range 3 {
				p.await(t, "ready")
			}

			if got := p.events(t, s); got != "clean, clean" {
				t.Errorf("%s, %v: got %q, want two clean exits", proc, s, got)
			}
		}
	}
}
