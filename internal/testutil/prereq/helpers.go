package prereq

import (
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
)

// inputsEnv is set by `make test ALL=1`, which has built the helpers before any test runs.
const inputsEnv = "MUSTERTEST_INPUTS"

var built = struct {
	sync.Mutex
	targets map[string]bool
}{targets: map[string]bool{}}

// Helper returns the path of one of the programs that the Makefile lists in HELPERS, such as
// "etcdctl". Unless make has started the tests, Helper first brings the program up to date.
func Helper(tb testing.TB, name string) string {
	tb.Helper()
	root, target := repository(tb), "bin/"+name
	built.Lock()
	defer built.Unlock()
	if os.Getenv(inputsEnv) == "" && !built.targets[target] {
		if out, err := exec.Command("make", "-C", root, "BIN=bin", target).CombinedOutput(); err != nil {
			tb.Fatalf("make %s: %v\n%s", target, err, out)
		}
		built.targets[target] = true
	}
	return filepath.Join(root, target)
}

// LastReleaseBinary returns the path of the last release's binary.
func LastReleaseBinary(tb testing.TB) string {
	tb.Helper()
	return Helper(tb, "muster-"+LastRelease(tb)[:7])
}

// Released returns the path of a test program that is built with the last release's packages:
// "oldprogram", "publisher" or "worker".
func Released(tb testing.TB, name string) string {
	tb.Helper()
	LastRelease(tb)
	return Helper(tb, "released-"+name)
}
