package registrar

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// idle is shell code that waits for up to a minute, and runs traps promptly.
const idle = "for i in $(seq 1200); do sleep 0.05; done"

// slowServer returns shell code for a background process that, after a signal, runs until finish is
// called or the test ends.
func slowServer(t *testing.T, signal string) (code string, finish func()) {
	t.Helper()
	busy := filepath.Join(t.TempDir(), "busy")
	if err := os.WriteFile(busy, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	code = fmt.Sprintf(`(trap 'echo server stops; while [ -e %s ]; do sleep 0.05; done; echo server finished; exit' %s
		echo server runs; %s) & `, busy, signal, idle)
	return code, func() { os.Remove(busy) }
}

// online returns a function like wrap, for a sidecar that reaches a member and has no drain delay.
func online(t *testing.T) func(script string, flags ...string) []string {
	t.Helper()
	s := startServer(t)
	return func(script string, flags ...string) []string {
		return append(webArgs(s, flags...), "--drain-delay=0s", "--", "sh", "-c", script)
	}
}

func TestAStopWaitsForTheProgramBehindAWrapper(t *testing.T) {
	slot.Parallel(t)
	sidecar := online(t)
	for _, mode := range []string{"auto", "group", "mixed"} {
		server, finish := slowServer(t, "TERM")
		// The second job reports whether the sidecar, whose ID is $PPID, outlives the server.
		witness := `(trap '' TERM; s=$!; echo witness runs; while kill -0 $PPID; do sleep 0.05; done
			grep -qs ') [^Z]' /proc/$s/stat && echo order wrong || echo order right) & `
		p := launch(t, "registrar", sidecar(server+witness+"wait", "--kill-mode", mode)...)
		p.await(t, " runs")
		p.await(t, " runs")

		p.signal(t, syscall.SIGTERM)
		p.await(t, "deregistered")
		p.await(t, "waiting for the command's other processes")
		finish()
		if line := p.await(t, "order "); line != "order right" {
			t.Errorf("%s: the sidecar exited before the server", mode)
		}
		if code := p.end(t); code != 143 {
			t.Errorf("%s: got the exit code %d, want the wrapper's 143", mode, code)
		}
	}
}

func TestPID1WaitsForItsGroupWithoutProc(t *testing.T) {
	slot.Parallel(t)
	prereq.Namespaces(t)
	server, finish := slowServer(t, "TERM")
	cmd := exec.Command(os.Args[0], online(t)(server+"wait", "--stop-timeout=1h")...)
	cmd.SysProcAttr = &syscall.SysProcAttr{ // /proc still shows the test's namespace
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWPID,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
	}
	p := start(t, "registrar", cmd)
	p.await(t, "server runs")

	p.signal(t, syscall.SIGTERM)
	p.await(t, "waiting for the command's other processes")
	finish()
	p.await(t, "server finished")
	p.end(t)
}

func TestTheWaitForTheGroupEndsWithoutKilling(t *testing.T) {
	slot.Parallel(t)
	sidecar := online(t)
	for timeout, again := range map[string]bool{"2s": false, "1h": true} {
		server, finish := slowServer(t, "TERM")
		witness := `(trap '' TERM; echo witness runs; while kill -0 $PPID; do sleep 0.05; done; echo sidecar gone) & `
		p := launch(t, "registrar", sidecar(server+witness+"wait", "--stop-timeout", timeout)...)
		p.await(t, " runs")
		p.await(t, " runs")

		p.signal(t, syscall.SIGTERM)
		if line := p.await(t, "waiting for the command's other processes"); !strings.Contains(line, "sh[") {
			t.Errorf("the process is not named: %s", line)
		}
		if again {
			p.signal(t, syscall.SIGTERM)
		}
		p.await(t, "sidecar gone")
		finish()
		p.await(t, "server finished")
	}
}

func TestProcessesThatTheSignalCannotStopDelayNothing(t *testing.T) {
	slot.Parallel(t)
	sidecar := online(t)
	const job = "while kill -0 $PPID; do sleep 0.05; done" // it outlives the sidecar
	for name, c := range map[string]struct{ signal, script string }{
		"ignores it":            {"TERM", "(trap '' TERM; echo ready; " + job + ") & wait"},
		"ignores it by default": {"WINCH", "(echo ready; " + job + ") & trap exit WINCH; echo ready; wait"},
		"starts later":          {"TERM", "trap '(" + job + ") & exit' TERM; echo ready; " + idle},
	} {
		p := launch(t, "registrar", sidecar(c.script, "--stop-timeout=1h", "--stop-signal", c.signal)...)
		for range strings.Count(c.script, "echo ready") {
			p.await(t, "ready")
		}

		t.Log("a job that", name)
		p.signal(t, syscall.SIGTERM)
		p.end(t)
	}
}

func TestMixedModeSignalsTheGroupOnlyAfterTheCommand(t *testing.T) {
	slot.Parallel(t)
	const worker = `(trap 'kill -0 $$ && echo worker got it early || echo worker got it late; exit' TERM
		echo worker runs; ` + idle + ") & "
	const primary = "trap 'sleep 0.5; exit' TERM; " + worker + "wait"
	p := launch(t, "registrar", online(t)(primary, "--kill-mode=mixed")...)
	p.await(t, "worker runs")

	p.signal(t, syscall.SIGTERM)
	if line := p.await(t, "worker got"); !strings.HasSuffix(line, "late") {
		t.Errorf("%s, want late", line)
	}
}

func TestTheStopSignalDrainsAndReplacesOthers(t *testing.T) {
	slot.Parallel(t)
	sidecar := online(t)
	const script = "trap 'echo got term' TERM; trap 'echo got quit; exit 0' QUIT; echo ready; " + idle
	for _, received := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT} {
		p := launch(t, "registrar", sidecar("ulimit -c 0; "+script, "--stop-signal=sigquit")...)
		p.await(t, "ready")

		p.signal(t, received)
		p.await(t, "draining")
		if line := p.await(t, "got "); line != "got quit" {
			t.Errorf("after %v, the command %s", received, line)
		}
		if code := p.end(t); code != 0 {
			t.Errorf("after %v, the exit code is %d", received, code)
		}
	}
}

func TestUserSignalsKillNoChildOfACommandThatSurvivesThem(t *testing.T) {
	slot.Parallel(t)
	python := prereq.Program(t, "python3")
	// Each child answers a later SIGWINCH, unless it has died.
	const child = `import signal as s, sys, time
kind, user = sys.argv[1], s.Signals[sys.argv[2]]
say = lambda text: (sys.stdout.write(f"{kind} {text}\n"), sys.stdout.flush())
s.signal(s.SIGWINCH, lambda *_: say("lives"))
s.signal(user, (lambda *_: say("got it")) if kind == "catcher" else s.SIG_DFL)
if kind == "waiter":
    s.pthread_sigmask(s.SIG_BLOCK, [user])
say("runs")
if kind == "waiter":
    s.sigwait([user])
    say("got it")
time.sleep(60)`
	sidecar := online(t)
	for _, c := range []struct {
		signal       syscall.Signal
		name, action string
	}{{syscall.SIGUSR1, "USR1", ":"}, {syscall.SIGUSR2, "USR2", ":"}, {syscall.SIGUSR1, "USR1", ""}} {
		children := fmt.Sprintf("for k in plain catcher waiter; do %s -c '%s' $k SIG%s & done", python, child, c.name)
		p := launch(t, "registrar", sidecar(fmt.Sprintf("trap '%s' %s; %s; %s", c.action, c.name, children, idle))...)
		for range 3 {
			p.await(t, " runs")
		}

		p.signal(t, c.signal)
		p.await(t, "got it")
		p.await(t, "got it")
		p.signal(t, syscall.SIGWINCH)
		p.await(t, "plain lives")
	}
}

func TestAWrapperThatExitsOnAUserSignalLeavesNoProgramBehind(t *testing.T) {
	slot.Parallel(t)
	// The outer job catches the signal, and reports how the program, which does not, has ended.
	const job = `(trap : USR1; sh -c 'echo program runs; exec sleep 600'; echo "program ended with $?") & `
	sidecar := online(t)
	for _, trap := range []string{"trap 'exit 1' USR1; ", "trap 'sleep 1; trap - USR1; kill -USR1 $$' USR1; "} {
		p := launch(t, "registrar", sidecar(trap+job+"wait")...)
		p.await(t, "program runs")

		p.signal(t, syscall.SIGUSR1)
		p.await(t, fmt.Sprint("program ended with ", 128+int(syscall.SIGUSR1)))
	}
}

func TestAnExitLongAfterAUserSignalSignalsNobody(t *testing.T) {
	slot.Parallel(t)
	const job = `(echo job runs; while kill -0 $PPID; do sleep 0.05; done; echo job survived) & `
	p := launch(t, "registrar", online(t)("trap 'sleep 1.5; exit' USR1; "+job+"wait")...)
	p.await(t, "job runs")

	p.signal(t, syscall.SIGUSR1)
	p.await(t, "job survived")
}

func TestABurstOfUserSignalsDoesNotCrowdOutAStop(t *testing.T) {
	slot.Parallel(t)
	// The job never sleeps, which makes each signal slow to forward.
	const job = "nice -n 19 sh -c 'echo job runs; while kill -0 $0; do :; done' $PPID & "
	p := launch(t, "registrar", online(t)("trap : USR1; "+job+idle)...)
	p.await(t, "job runs")

	for range 50 {
		p.signal(t, syscall.SIGUSR1)
		time.Sleep(5 * time.Millisecond) //nolint:forbidigo // otherwise the kernel merges the signals
	}
	p.signal(t, syscall.SIGTERM)
	p.await(t, "draining")
}
