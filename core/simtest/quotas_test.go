package simtest

import (
	"fmt"
	"testing"
	"time"
)

func withQuotas(o *Options) { o.quotas = true }

func TestPrefixQuotasFollowTheSpecificationUnderFaults(t *testing.T) {
	var refusals, installs int64
	for seed := range uint64(4) {
		t.Run(fmt.Sprint("seed=", seed+1), func(t *testing.T) {
			opts := Options{Seed: seed + 1, Duration: 30 * time.Second, shape: small(), oldData: seed == 0}
			withQuotas(&opts)
			stats, err := Run(t, opts)
			if err != nil {
				t.Fatal(err)
			}
			refusals += stats.Seen["write over a prefix quota"]
			installs += stats.Seen["checkpoint installed"]
		})
	}
	if refusals == 0 || installs == 0 {
		t.Errorf("%d writes were refused and %d checkpoints installed; want some of each", refusals, installs)
	}
}
