package cluster

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/program"
)

// sandboxEnv holds the name of the test for which a process was started by runInSandbox.
const sandboxEnv = "MUSTERTEST_SANDBOX"

func inSandbox(t *testing.T) bool { return os.Getenv(sandboxEnv) == t.Name() }

// runInSandbox runs the test again in a process that is root in new user and network namespaces,
// and reports its result. The process inherits the test's own flags, and uses the given binary
// instead of building one.
func runInSandbox(t *testing.T, binary string) {
	t.Helper()
	if out, err := exec.Command("unshare", "-rn", "true").CombinedOutput(); err != nil {
		t.Skipf("the test needs user and network namespaces: %v: %s", err, out)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	only := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	cmd := exec.Command("unshare", "-rn", self, "-test.v", "-test.run="+only)
	if deadline, ok := t.Deadline(); ok {
		// Time out first, so that the stacks that are printed are those of the sandbox.
		cmd.Args = append(cmd.Args, fmt.Sprint("-test.timeout=", time.Until(deadline)*9/10))
	}
	flag.Visit(func(f *flag.Flag) {
		if !strings.HasPrefix(f.Name, "test.") {
			cmd.Args = append(cmd.Args, fmt.Sprintf("-%s=%s", f.Name, f.Value))
		}
	})
	cmd.Env = append(os.Environ(), sandboxEnv+"="+t.Name(), BinaryEnv+"="+binary)
	cmd.SysProcAttr = program.WithParent()
	out, err := cmd.CombinedOutput()
	// The prefix keeps go test from taking the lines for results of its own.
	t.Log("in the sandbox:\n| " + strings.ReplaceAll(strings.TrimSpace(string(out)), "\n", "\n| "))
	switch {
	case err != nil:
		t.Fatalf("the test failed in its sandbox: %v", err)
	case strings.Contains(string(out), "--- SKIP: "+t.Name()+" "):
		t.SkipNow()
	case !strings.Contains(string(out), "--- PASS: "+t.Name()+" "):
		t.Fatal("the test did not run in its sandbox; its name must be the same in each run")
	}
}

// mustRun runs a program outside the hosts, and fails the test unless it succeeds.
func mustRun(t *testing.T, name string, args ...string) {
	t.Helper()
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %q: %v\n%s", name, args, err, program.Tail(string(out)))
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// quote returns s as one word of a shell command.
func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
