package members

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// demoProcesses returns the paths in /proc of the demo's children, whose home is below tmp.
func demoProcesses(t *testing.T, tmp string) (found []string) {
	for _, path := range harness.Must[[]string](t)(filepath.Glob("/proc/[0-9]*/environ")) {
		environ, _ := os.ReadFile(path) // the process may have exited
		if strings.Contains(string(environ), "HOME="+tmp) {
			found = append(found, filepath.Dir(path))
		}
	}
	return found
}

func requireDemoGone(t *testing.T, tmp string) {
	t.Helper()
	if left := demoProcesses(t, tmp); len(left) > 0 {
		t.Errorf("the demo left the processes %v", left)
	}
	if left := harness.Must[[]os.DirEntry](t)(os.ReadDir(tmp)); len(left) > 0 {
		t.Errorf("the demo left the files %v", left)
	}
}

func TestTheScriptedDemoMeasuresEachEvent(t *testing.T) {
	slot.Parallel(t)
	tmp := t.TempDir()
	// The children would not start if they saw the user's settings.
	p := harness.Start(t, program.NewOutput(), tmp,
		[]string{"TMPDIR=" + tmp, "MUSTER_LOG_LEVEL=invalid"}, harness.Muster, "demo")
	if state := p.Wait(t, 3*time.Minute); !state.Success() {
		t.Fatalf("%v:\n%s", state, p.Log())
	}

	const repaired = `\nBrought everything back +all serving .*: 0\n`
	for _, want := range []string{
		`Crashed h1's application +out of traffic .*: \d+` + repaired,
		`Killed host h1 +out of traffic .*: [1-9]\d*` + repaired,
		`Killed the leader, m\d +new leader .*: 0` + repaired,
		`Drained host h1 +out of traffic .*: 0` + repaired,
		`(h[234] +[1-9]\d* requests, 0 failed\n){3}`,
	} {
		if !regexp.MustCompile(want).MatchString(p.Log()) {
			t.Errorf("the output does not match %q:\n%s", want, p.Log())
		}
	}
	requireDemoGone(t, tmp)
}

func TestKeysDriveTheDemo(t *testing.T) {
	slot.Parallel(t)
	tmp := t.TempDir()
	r := harness.StartOnTerminal(t, []string{"TMPDIR=" + tmp}, nil, "demo")
	harness.MustRequest(t, "", "GET", r.Await(t, `Console +http://(\S+)`)[1], "")

	for _, step := range []struct{ key, want string }{
		{"h", `h1 +dead +(SUSPECT|removed) +0 `},
		{"a", `h2 +app crashed +CRITICAL +0 `},
		{"d", `h3 +running +DRAINING +0 +0 `},
		{"l", `new leader`},
		{"l", `no quorum`},
		{"l", `there is no leader`},
		{"b", `all serving`},
	} {
		r.Keyboard.WriteString(step.key)
		r.Await(t, step.want)

		lines := strings.Split(r.Screen(), "\n")
		if len(lines) > 24 || slices.ContainsFunc(lines, func(line string) bool { return len(line) > 80 }) {
			t.Errorf("the screen is larger than the terminal:\n%s", r.Screen())
		}
	}
	r.Await(t, `h4 +running +PASSING +[1-9]\d* +0 `)
	explain := strings.Fields(r.Await(t, `Explain +muster (.*)`)[1])
	harness.RequireText(t, harness.RunProgram(t, nil, "", harness.Muster, explain...).Stdout, "4 of 4")

	r.Keyboard.WriteString("dddd")
	r.Await(t, "No host is left in DNS")
	r.Keyboard.WriteString("b")
	r.Await(t, `Drained host h4 .*\n.*all serving`)
	r.Keyboard.WriteString("hhhh")
	r.Await(t, "No host is confirmed")

	r.Keyboard.WriteString("q")
	if err := r.Wait(); err != nil {
		t.Errorf("after q: %v", err)
	}
	if harness.Must[*unix.Termios](t)(unix.IoctlGetTermios(int(r.Keyboard.Fd()), unix.TCGETS)).Lflag&unix.ECHO == 0 {
		t.Error("the terminal is still in raw mode")
	}
	requireDemoGone(t, tmp)
}

func TestNoProcessOutlivesTheDemo(t *testing.T) {
	slot.Parallel(t)
	for _, signal := range []syscall.Signal{syscall.SIGHUP, syscall.SIGKILL} {
		tmp := t.TempDir()
		p := harness.Start(t, program.NewOutput(), tmp, []string{"TMPDIR=" + tmp}, harness.Muster, "demo")
		harness.Eventually(t, "the demo has children", func() bool { return len(demoProcesses(t, tmp)) > 6 })
		p.Signal(t, signal)
		p.Wait(t, harness.WaitTimeout)

		harness.Eventually(t, "the children have exited", func() bool { return len(demoProcesses(t, tmp)) == 0 })
		if signal != syscall.SIGKILL {
			requireDemoGone(t, tmp)
		}
	}
}
