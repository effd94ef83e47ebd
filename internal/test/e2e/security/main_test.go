package security

import (
	"os"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

func TestMain(m *testing.M) {
	if spec := os.Getenv(crowdEnv); spec != "" {
		os.Exit(crowdWorker(spec)) // the hosts that enroll at once
	}

	harness.Main(m)
}
