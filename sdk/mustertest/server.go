package mustertest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const module = "github.com/musterhq/muster"

func serverCommand(tb testing.TB) []string {
	tb.Helper()
	if s := strings.Fields(os.Getenv("MUSTER_TEST_SERVER")); len(s) > 0 {
		return s
	}
	return []string{findServer(tb), "server", "--dns-listen="}
}

// findServer returns the path of a muster binary: see the package comment.
func findServer(tb testing.TB) string {
	tb.Helper()
	out, listErr := exec.Command("go", "list", "-m", "-f", "{{.Main}} {{.Dir}}", module).Output()
	isMain, dir, _ := strings.Cut(strings.TrimRight(string(out), "\r\n"), " ")
	if isMain == "true" {
		return build(tb, exec.Command("go", "build"))
	}
	if installed, err := exec.LookPath(program); err == nil {
		tb.Logf("mustertest: using %s", installed)
		return installed
	}
	if listErr != nil || dir == "" {
		tb.Fatalf("mustertest: found neither %s in PATH nor the source of %s (go list: %v); %s", program, module, listErr, remedy)
	}
	// The user's go.sum lacks the server's dependencies, so the module is built on its own.
	cmd := exec.Command("go", "build", "-mod=readonly", "-buildvcs=false")
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "GOWORK=off")
	return build(tb, cmd)
}

const remedy = "install muster in PATH, or set MUSTER_TEST_SERVER to a command such as \"/opt/muster server --dns-listen=\""

// build links the server only if something has changed since any test last did: linking takes longer than most tests. The
// copy in the user's cache is locked while it is looked at, and the test runs a link of its own, which stays what it is
// when the cached one is replaced.
func build(tb testing.TB, goBuild *exec.Cmd) string {
	tb.Helper()
	own := filepath.Join(tb.TempDir(), program)
	target := own
	if cache, err := os.UserCacheDir(); err == nil {
		dir := filepath.Join(cache, "muster-test")
		if unlock, err := lock(dir); err == nil {
			defer unlock()
			target = filepath.Join(dir, program)
		}
	}
	goBuild.Args = append(goBuild.Args, "-o", target, module+"/cmd/muster")
	out, err := goBuild.CombinedOutput()
	if err != nil {
		tb.Fatalf("build the server under test: %v\n%s\nInstead, %s", err, out, remedy)
	}
	if target == own || os.Link(target, own) == nil {
		return own
	}
	data, err := os.ReadFile(target) // on another file system
	if err == nil {
		err = os.WriteFile(own, data, 0o755)
	}
	if err != nil {
		tb.Fatalf("copy the server under test: %v", err)
	}
	return own
}
