package registrar

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	testprogram "github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// underUnit returns the command that runs the sidecar after shell code has prepared its process, as
// systemd would.
func underUnit(t *testing.T, prepare string, args []string) *exec.Cmd {
	t.Helper()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return exec.Command("sh", append([]string{"-c", prepare + `; exec "$@"`, "sh", exe}, args...)...)
}

func TestOnlyTheSidecarsOwnSocketsAndWatchdogPassToTheCommand(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	const report = `echo "got ${LISTEN_PID:-none} ${LISTEN_PIDFDID:-none} ${WATCHDOG_PID:-none} $0 $1 $(cat <&3)" |
		sed "s/\b$$\b/self/g"`
	for variables, want := range map[string]string{
		"LISTEN_PID=$$ LISTEN_PIDFDID=x WATCHDOG_PID=$$": "self none self",
		"LISTEN_PID=0 LISTEN_PIDFDID=x WATCHDOG_PID=$$":  "0 x self",
		"LISTEN_PID=$$ WATCHDOG_PID=0":                   "self none 0",
		"LISTEN_PID=0 WATCHDOG_PID=0":                    "0 none 0",
	} {
		prepare := "export " + variables + "\nexec 3<<END\nsocket\nEND\n:"
		p := start(t, "registrar", underUnit(t, prepare, webArgs(s, "--", "sh", "-c", report, "name", "a b")))
		if got := p.await(t, "got "); got != "got "+want+" name a b socket" {
			t.Errorf("%s: %s, want %s", variables, got, want)
		}
		p.end(t)
	}
}

func TestTheWatchdogAbortsTheCommand(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	const script = "trap 'exit 9' ABRT; echo ready; while :; do sleep 0.05; done"
	p := start(t, "registrar", underUnit(t, "export WATCHDOG_PID=$$", webArgs(s, "--", "sh", "-c", script)))
	p.await(t, "ready")

	p.signal(t, syscall.SIGABRT)
	p.await(t, "deregistered")
	if code := p.end(t); code != 9 {
		t.Errorf("got the exit code %d, want the command's 9", code)
	}
}

func TestAWatchedCommandThatCannotBeExecutedFails(t *testing.T) {
	slot.Parallel(t)
	broken := filepath.Join(t.TempDir(), "broken")
	if err := testprogram.WriteScript(broken, "no interpreter line"); err != nil {
		t.Fatal(err)
	}

	p := start(t, "registrar", underUnit(t, "export WATCHDOG_PID=$$", webArgs(startServer(t), "--", broken)))
	if line := p.await(t, broken); !strings.Contains(line, "format error") || p.end(t) != 126 {
		t.Errorf("got %q and the exit code %d, want 126", line, p.end(t))
	}
}
