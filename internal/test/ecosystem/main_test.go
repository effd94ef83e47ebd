package ecosystem

import (
	"flag"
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

// requireAll skips the test unless -all is set, as it is by `make ecosystem`.
func requireAll(t *testing.T) {
	t.Helper()
	if !*all {
		t.Skip("run with make ecosystem")
	}
}
