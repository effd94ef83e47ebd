package simtest

import (
	"fmt"
	"testing"
)

func TestLeaseRenewedThroughHealthyMajoritySurvives(t *testing.T) {
	seeds := uint64(20)
	if testing.Short() {
		seeds = 3
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed+1), func(t *testing.T) {
			if _, err := Run(t, Options{Seed: seed + 1, mild: true}); err != nil {
				t.Fatal(err)
			}
		})
	}
}

func TestLeasesOutlastAnOverloadAndExpireAfterwards(t *testing.T) {
	stats, err := Run(t, Options{Seed: 1, mild: true, Clients: 2, kinds: []string{"overload"}})
	if err != nil || stats.Faults["overload"] < 2 {
		t.Fatalf("after the faults %v: %v", stats.Faults, err)
	}
}
