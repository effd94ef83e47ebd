package recipes

import (
	"fmt"
	"os"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

func TestMain(m *testing.M) {
	if spec := os.Getenv(recipeWorkerEnv); spec != "" {
		os.Exit(recipeWorker(spec)) // a client process of the recipe tests
	}
	if os.Getenv(consumerEnv) != "" {
		if err := runConsumer(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}

	harness.Main(m)
}
