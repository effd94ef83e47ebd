package e2e

import (
	"flag"
	"os"
	"os/exec"
	"testing"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

// muster is the program under test; TestMain sets it once.
var muster string

func TestMain(m *testing.M) {
	if spec := os.Getenv(recipeWorkerEnv); spec != "" {
		os.Exit(recipeWorker(spec)) // a client process of the recipes' tests
	}
	if spec := os.Getenv(floodEnv); spec != "" {
		os.Exit(floodWorker(spec)) // the crowd of the overload tests
	}
	if spec := os.Getenv(heavyEnv); spec != "" {
		os.Exit(heavyWorker(spec)) // the heavy user beside a light one
	}
	flag.Set("test.parallel", "3") // the parallel tests mostly wait for timers
	flag.Parse()
	goleak.VerifyTestMain(cluster.Suite{M: m, Binary: &muster})
}

// tool finds a program of others. Without it nothing is proved, so that is a
// failure and not a skip.
func tool(t *testing.T, name, debianPackage string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Fatalf("%s is needed: apt-get install %s (make test does)", name, debianPackage)
	}
	return path
}
