package ctl

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

// A shell runs the real binary against one member.
type shell struct {
	t                *testing.T
	binary, endpoint string
	ctl              string // the command that precedes the arguments
}

type shellResult struct {
	stdout, stderr string
	code           int
}

func newShell(t *testing.T) shell {
	t.Helper()
	binary, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return shell{t: t, binary: binary, endpoint: mustertest.Start(t, 1).Endpoints()[0], ctl: binary + " ctl"}
}

func (s shell) command(args string) *exec.Cmd {
	cmd := exec.CommandContext(s.t.Context(), "bash", "-c", s.ctl+" --endpoints "+s.endpoint+" "+args+"; exit")
	cmd.Env = append(cmd.Environ(), "SUDO_USER=", "SUDO_COMMAND=", "NO_COLOR=1")
	return cmd
}

// piped runs ctl as a script does.
func (s shell) piped(args string) shellResult {
	var stdout, stderr strings.Builder
	cmd := s.command(args)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	_ = cmd.Run() // the result has the exit code
	return shellResult{stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()}
}

// typed runs ctl as a job on a terminal, as an interactive shell does.
func (s shell) typed(args string) shellResult {
	s.t.Helper()
	keyboard, tty := program.OpenTerminal(s.t)
	stderr := filepath.Join(s.t.TempDir(), "stderr")
	s.ctl = "set -m; " + s.ctl
	cmd := s.command(args + " 2> '" + stderr + "'")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
	tty.Close()

	stdout, _ := io.ReadAll(keyboard) // it ends with EIO
	_ = cmd.Wait()                    // the result has the exit code
	notes, err := os.ReadFile(stderr)
	if err != nil {
		s.t.Fatal(err)
	}
	return shellResult{strings.ReplaceAll(string(stdout), "\r\n", "\n"), string(notes), cmd.ProcessState.ExitCode()}
}

func TestGetReportsAMissingKeyOnlyInInteractiveUse(t *testing.T) {
	slot.Parallel(t)
	sh := newShell(t)
	prepare := func(commands ...string) {
		t.Helper()
		for _, args := range commands {
			if r := sh.piped(args); r.code != 0 {
				t.Fatalf("%s: %+v", args, r)
			}
		}
	}
	// check requires that interactive use adds only the note.
	check := func(args, note string) {
		t.Helper()
		want := sh.piped(args)
		want.stderr = note + want.stderr
		if got := sh.typed(args); got != want {
			t.Errorf("%s: got %+v, want %+v", args, got, want)
		}
	}
	const (
		missing = "The key \"app\" does not exist.\n"
		two     = "2 keys begin with \"app\"; add --prefix to read them.\n"
	)

	prepare("put app/a 1", "put app/b 2", "put empty ''") // revisions 2 to 4
	for args, note := range map[string]string{
		"get other":       "The key \"other\" does not exist.\n",
		"get app":         missing + two,
		"get app ''":      missing, // --prefix takes no second argument
		"get app --rev 1": "The key \"app\" does not exist at revision 1.\n",
		"get app --rev 2": "The key \"app\" does not exist at revision 2.\n" +
			"1 key begins with \"app\"; add --prefix to read it.\n",
		`get $'键\e[2J'`:             "The key \"键\\x1b[2J\" does not exist.\n",
		"get app --stream":          missing + two,
		"get app --fail-missing":    two,
		"get other --prefix":        "No key begins with \"other\".\n",
		"get x z":                   "There are no keys in that range.\n",
		"get x --from-key":          "There are no keys in that range.\n",
		"get app/a --min-mod-rev 3": "No key matches the filters.\n",

		"get app/a":                      "",
		"get empty":                      "",
		"get app --prefix":               "",
		"get app --print-value-only":     "",
		"get app -w simple":              "",
		"get app -w json":                "",
		"get app --count-only -w fields": "",
		"get app --rev 99":               "",
	} {
		check(args, note)
	}
	if got := sh.piped("get app"); got != (shellResult{}) {
		t.Errorf("a script gets %+v, want no output", got)
	}

	etcdctl := sh
	etcdctl.ctl = filepath.Join(t.TempDir(), "etcdctl")
	if err := os.Symlink(sh.binary, etcdctl.ctl); err != nil {
		t.Fatal(err)
	}
	if got := etcdctl.typed("get app"); got != (shellResult{}) {
		t.Errorf("etcdctl prints %+v, want no output", got)
	}

	prepare("user add root:long-secret", "user grant-role root root", "user add anne:long-secret", "role add one",
		"role grant-permission one read app", "user grant-role anne one", "auth enable")
	check("get app --user anne:long-secret", missing)
	check("get app --user root:long-secret", missing+two)
	if got := sh.piped("history --kind refusal --user root:long-secret"); got.code != 0 || got.stdout != "" {
		t.Errorf("the history has %+v, want no refusal", got)
	}
	prepare("role grant-permission one read app --prefix --user root:long-secret")
	check("get app --user anne:long-secret", missing+two)
}
