package security

import (
	"fmt"
	"os"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

func TestMain(m *testing.M) {
	if spec := os.Getenv(crowdEnv); spec != "" {
		os.Exit(crowdWorker(spec)) // the hosts that enroll at once
	}
	if os.Getenv(profileClientEnv) != "" {
		if err := runProfileClient(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}

	harness.Main(m)
}
