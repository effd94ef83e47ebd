package clients

import (
	"fmt"
	"os"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

func TestMain(m *testing.M) {
	if os.Getenv(goClientEnv) != "" {
		if err := runGoClient(os.Args[1]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}

	harness.Main(m)
}
