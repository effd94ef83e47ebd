package e2e

import (
	"bytes"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/testutil/cluster"
)

var buildWithTestClock = sync.OnceValues(func() (string, error) { return cluster.BuildWithTag("testclock") })

// obeyingClock returns the program to run in place of path with the environment env. If env shifts
// the clock of certificates, the binary under test is replaced by one that has the test clock.
func obeyingClock(t *testing.T, path string, env []string) string {
	t.Helper()
	if path != muster || !slices.ContainsFunc(env, func(v string) bool { return strings.HasPrefix(v, certclock.Variable+"=") }) {
		return path
	}
	return must[string](t)(buildWithTestClock())
}

func TestTheOrdinaryBinaryHasNoTestClock(t *testing.T) {
	t.Parallel()
	if bytes.Contains(read(t, muster), []byte(certclock.Variable)) {
		t.Errorf("%s contains the name %s", muster, certclock.Variable)
	}
}
