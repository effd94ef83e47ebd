package ecosystem

import (
	"flag"
	"os"
	"os/exec"
	"testing"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

var all = flag.Bool("all", false, "run everything, as make ecosystem does, not only a smoke test of each program")

// muster is the path of the binary under test, for tests that start it directly.
var muster string

func TestMain(m *testing.M) {
	flag.Parse()
	goleak.VerifyTestMain(cluster.Suite{M: m, Binary: &muster})
}

// findProgram returns the path of a third-party program, given its name or path. A missing program
// fails the test in CI or with -all, and skips it otherwise.
func findProgram(t *testing.T, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		reportMissing(t, name)
	}
	return path
}

// requireFile is like findProgram for a third-party library file.
func requireFile(t *testing.T, path string) {
	t.Helper()
	if _, err := os.Stat(path); err != nil {
		reportMissing(t, path)
	}
}

func reportMissing(t *testing.T, name string) {
	t.Helper()
	if *all || os.Getenv("CI") != "" {
		t.Fatalf("%s is needed: .ci/install ecosystem installs it", name)
	}
	t.Skipf("%s isn't on this machine: .ci/install ecosystem installs it", name)
}

// requireAll skips the test unless -all is set, as it is by `make ecosystem`.
func requireAll(t *testing.T) {
	t.Helper()
	if !*all {
		t.Skip("run with make ecosystem")
	}
}
