package backupchaos

import (
	"flag"
	"testing"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

// muster is the path of the binary under test. TestMain sets it.
var muster string

var (
	killsFlag = flag.Int("kills", 0, "number of kills; also selects the long version (default: a few)")
	seedFlag  = flag.Uint64("seed", 0, "seed of the faults and requests (default: a new seed)")
)

func TestMain(m *testing.M) {
	flag.Parse()
	// The S3 clients keep idle connections.
	goleak.VerifyTestMain(cluster.Suite{M: m, Binary: &muster},
		goleak.IgnoreAnyFunction("net/http.(*persistConn).readLoop"), goleak.IgnoreAnyFunction("net/http.(*persistConn).writeLoop"))
}
