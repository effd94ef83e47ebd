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

// muster is the program under test, for tests that start it by themselves.
var muster string

func TestMain(m *testing.M) {
	flag.Parse()
	goleak.VerifyTestMain(cluster.Suite{M: m, Binary: &muster})
}

// foreign finds a program of others, by its name or path. Where tests are
// expected to prove something (in CI, with -all) a missing one is a failure.
func foreign(t *testing.T, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		missing(t, name)
	}
	return path
}

// file finds a library of others.
func file(t *testing.T, path string) {
	t.Helper()
	if _, err := os.Stat(path); err != nil {
		missing(t, path)
	}
}

func missing(t *testing.T, name string) {
	t.Helper()
	if *all || os.Getenv("CI") != "" {
		t.Fatalf("%s is needed: .ci/install ecosystem installs it", name)
	}
	t.Skipf("%s isn't on this machine: .ci/install ecosystem installs it", name)
}

// everything leaves a test to `make ecosystem`.
func everything(t *testing.T) {
	t.Helper()
	if !*all {
		t.Skip("left to make ecosystem")
	}
}
