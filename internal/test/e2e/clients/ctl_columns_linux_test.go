package clients

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// runSession runs a script as the leader of a session on a terminal of 60 columns, as "ssh -t" and
// "docker exec -t" do. After "set -m", the script runs commands as an interactive shell does.
func runSession(t *testing.T, env []string, script string) (stdout, stderr string) {
	t.Helper()
	keyboard, tty := program.OpenTerminal(t)
	if err := unix.IoctlSetWinsize(int(tty.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 60}); err != nil {
		t.Fatal(err)
	}

	var notes bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", script)
	cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr = env, tty, tty, &notes
	cmd.SysProcAttr = program.WithParent()
	cmd.SysProcAttr.Setsid, cmd.SysProcAttr.Setctty = true, true
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	tty.Close()
	out, _ := io.ReadAll(keyboard) // ends with EIO
	if err := cmd.Wait(); err != nil {
		t.Errorf("%s: %v: %s", script, err, &notes)
	}
	return strings.ReplaceAll(string(out), "\r\n", "\n"), notes.String()
}

func TestListsAreColumnsOnlyInInteractiveUse(t *testing.T) {
	slot.Parallel(t)
	bin := t.TempDir()
	for _, name := range []string{"muster", "etcdctl"} {
		if err := os.Symlink(harness.Muster, filepath.Join(bin, name)); err != nil {
			t.Fatal(err)
		}
	}
	env := []string{
		"MUSTERCTL_ENDPOINTS=" + harness.StartCluster(t, 1).Members[0].Client,
		"PATH=" + bin + ":/usr/bin:/bin", "HOME=" + bin,
	}
	typed := func(line string) string { return "set -m; " + line + "; exit" }

	for line, want := range map[string]string{
		"service list":                  "No services. Register one with 'muster agent",
		"service list --namespace shop": "No services in namespace shop.",
		"node list":                     "No hosts.",
		"queue list mail":               "No queues that you may read begin with mail.",
		"queue peek mail":               "No ready items.",
		"queue dead mail":               "No dead letters.",
		"topic list":                    "No topics that you may read.",
		"explain lock":                  "No locks that you may read are held.",
		"group list workers":            "No members.",
		"dns list":                      "No static records.",
		"dc list":                       "No links that you may read.",
		"quota list":                    "No quotas that you may read.",
	} {
		line = "muster ctl " + line
		if stdout, stderr := runSession(t, env, typed(line)); stdout != "" || !strings.HasPrefix(stderr, want) {
			t.Errorf("typed %s: got %q and %q, want only the note %q", line, stdout, stderr, want)
		}
		if stdout, stderr := runSession(t, env, line); stdout+stderr != "" {
			t.Errorf("ssh -t HOST %s: got %q and %q, want nothing", line, stdout, stderr)
		}
	}

	const record = `{"ns":"default","svc":"api","id":"a","node":"h1","endpoints":[{"addr":"10.0.0.1","port":80}]}`
	harness.RunProgram(t, env, "", harness.Muster, "ctl", "put", "/muster/v1/inst/default/api/a", record)
	harness.RunProgram(t, env, "", harness.Muster, "ctl", "queue", "put", "mail", strings.Repeat("x", 100))
	const (
		list     = "muster ctl service list"
		plain    = "default, api, 1, 1\n"
		headings = "NAMESPACE, NAME, SERVING, INSTANCES\n"
		aligned  = "NAMESPACE  NAME  STATUS   SERVING  INSTANCES\ndefault    api   healthy        1          1\n"
	)
	for _, c := range []struct{ script, stdout, stderr string }{
		{typed(list), strings.Replace(aligned, "healthy", "\x1b[32mhealthy\x1b[0m", 1), ""},
		{typed("NO_COLOR=1 " + list), aligned, ""},
		{typed("TERM=dumb " + list), aligned, ""},
		{typed(list + " | cat"), plain, ""},
		{typed(list + " -w simple"), plain, ""},
		{typed("MUSTERCTL_WRITE_OUT=simple " + list), plain, ""},
		{typed("ETCDCTL_WRITE_OUT=simple " + list), plain, ""},
		{typed("SUDO_USER=ann " + list), plain, headings},
		{typed("etcdctl service list"), plain, headings},
		{"exec " + list, plain, headings},
		{list + "; exit", plain, headings},
		{"timeout 60 " + list + "; exit", plain, headings},
	} {
		if stdout, stderr := runSession(t, env, c.script); stdout != c.stdout || stderr != c.stderr {
			t.Errorf("%s: got %q and %q, want %q and %q", c.script, stdout, stderr, c.stdout, c.stderr)
		}
	}

	stdout, _ := runSession(t, env, typed("muster ctl queue peek mail"))
	if lines := strings.Split(stdout, "\n"); len(lines) < 2 || len(lines[len(lines)-2]) != 60 {
		t.Errorf("a long value is not shortened to the terminal's width:\n%s", stdout)
	}
	members := harness.RunProgram(t, env, "", harness.Muster, "ctl", "member", "list").Stdout
	if stdout, stderr := runSession(t, env, typed("muster ctl member list")); stdout != members || stderr != "" {
		t.Errorf("a list of etcdctl's: got %q and %q, want %q", stdout, stderr, members)
	}
}
