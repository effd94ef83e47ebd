package chaos

import (
	"flag"
	"testing"
	"time"

	"go.uber.org/goleak"

	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
)

// muster is the path of the binary under test. TestMain sets it.
var muster string

// The flags are described in doc.go.
var (
	stormTime    = flag.Duration("chaos", 0, "duration of TestStorm (default: a short run)")
	killCount    = flag.Int("kills", 0, "number of kills in TestKills (default: a few)")
	registryFlag = flag.Duration("registry", 0, "duration of TestRegistry with 20 agents and 2,000 instances (default: a short run with fewer)")
	onlyFlag     = flag.String("faults", "", "regular expression that selects the faults of TestStorm (default: all)")
	keepFlag     = flag.Bool("keep", false, "keep the members' logs and data after a success, too")
	seedFlag     = flag.Uint64("seed", 0, "seed of the fault plan (default: a new seed)")
)

func TestMain(m *testing.M) {
	flag.Parse()
	goleak.VerifyTestMain(testcluster.Suite{M: m, Binary: &muster})
}

// seed returns the seed from the command line, or a random one.
func seed() uint64 {
	if *seedFlag != 0 {
		return *seedFlag
	}
	return uint64(time.Now().UnixNano()) % 1_000_000
}
