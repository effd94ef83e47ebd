package terminal

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
)

// TestMain lets the tests run this binary as a program that prints the result of Interactive.
func TestMain(m *testing.M) {
	if os.Getenv("PROBE") != "" {
		fmt.Println(Interactive(os.Stdout))
		return
	}
	m.Run()
}

func TestOnlyTheJobsOfAShellAreInteractive(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Fatal(err)
	}
	containerInit := filepath.Join(t.TempDir(), "docker-init") // a process is named after the link
	if err := os.Symlink(bash, containerInit); err != nil {
		t.Fatal(err)
	}

	// Each script is run by a session leader. "set -m" enables job control, as in an interactive
	// shell. A final ":" keeps a shell from replacing itself with the command.
	for _, c := range []struct {
		name, script string
		want         bool
	}{
		{"typed command", `set -m; "$PROBE"; :`, true},
		{"end of a typed pipeline", `set -m; : | "$PROBE"; :`, true},
		{"typed script", `set -m; sh -c '"$PROBE"; :'; :`, true},
		{"typed timeout", `set -m; timeout 60 "$PROBE"; :`, true},
		{"background job", `set -m; "$PROBE" & set +m; wait`, true},
		{"pipe", `set -m; "$PROBE" | cat; :`, false},
		{"ssh -t or docker exec -t", `exec "$PROBE"`, false},
		{"script under ssh -t", `"$PROBE"; :`, false},
		{"timeout under ssh -t", `timeout 60 "$PROBE"; :`, false},
		{"sudo", `set -m; SUDO_USER=ann "$PROBE"; :`, false},
		{"docker run -t --init", `exec "$INIT" -c 'set -m; "$PROBE"; :'`, false},
		{"shell under docker run -it --init", `exec "$INIT" -c "bash -c 'set -m; \"\$PROBE\"; :'; :"`, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			keyboard, tty := program.OpenTerminal(t)
			cmd := exec.CommandContext(t.Context(), bash, "-c", c.script)
			cmd.Env = []string{
				"PROBE=" + self, "INIT=" + containerInit, "PATH=" + os.Getenv("PATH"),
				"GORACE=atexit_sleep_ms=0", "GOCOVERDIR=" + t.TempDir(),
			}
			cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
			cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
			err := cmd.Run()
			tty.Close()

			out, _ := io.ReadAll(keyboard) // ends with EIO
			if got, _, _ := strings.Cut(string(out), "\r"); err != nil || got != fmt.Sprint(c.want) {
				t.Errorf("got %q, %v; want %t", out, err, c.want)
			}
		})
	}
}
