package overload

import (
	"os"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

func TestMain(m *testing.M) {
	if spec := os.Getenv(floodEnv); spec != "" {
		os.Exit(floodWorker(spec)) // the load generator of the overload tests
	}
	if spec := os.Getenv(heavyEnv); spec != "" {
		os.Exit(heavyWorker(spec)) // the heavy user of the fairness test
	}

	harness.Main(m)
}
