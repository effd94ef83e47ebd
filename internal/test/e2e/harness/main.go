package harness

import (
	"flag"
	"slices"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

// obeyingClock returns the program to run in place of path with the environment env. If env shifts
// the clock of certificates, the binary under test is replaced by one that has the test clock.
func obeyingClock(t *testing.T, path string, env []string) string {
	t.Helper()
	if path != Muster || !slices.ContainsFunc(env, func(v string) bool {
		return strings.HasPrefix(v, certclock.Variable+"=")
	}) {
		return path
	}
	return prereq.Helper(t, "testclock/muster")
}

// Muster is the path of the binary under test. Main sets it.
var Muster string

// Main runs a package's tests and exits. It fails if they leave a process or goroutine behind.
func Main(m *testing.M) {
	flag.Parse()
	goleak.VerifyTestMain(cluster.Suite{M: m, Binary: &Muster})
}
