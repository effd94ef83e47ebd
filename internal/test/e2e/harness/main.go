package e2e

import (
	"flag"
	"fmt"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

// muster is the path of the binary under test. TestMain sets it.
var muster string

func TestMain(m *testing.M) {
	if os.Getenv(goClientEnv) != "" {
		if err := runGoClient(os.Args[1]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}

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
	if spec := os.Getenv(floodEnv); spec != "" {
		os.Exit(floodWorker(spec)) // the load generator of the overload tests
	}
	if spec := os.Getenv(heavyEnv); spec != "" {
		os.Exit(heavyWorker(spec)) // the heavy user of the fairness test
	}
	if spec := os.Getenv(crowdEnv); spec != "" {
		os.Exit(crowdWorker(spec)) // the hosts that enroll at once
	}
	flag.Set("test.parallel", "5") // the parallel tests mostly wait for timers
	flag.Parse()
	goleak.VerifyTestMain(cluster.Suite{M: m, Binary: &muster})
}
