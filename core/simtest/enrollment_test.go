package simtest

import (
	"fmt"
	"testing"
	"time"
)

func TestEnrollmentFollowsTheSpecificationUnderFaults(t *testing.T) {
	seen := map[string]int64{"enrollment accepted": 0, "enrollment refused": 0, "checkpoint installed": 0, "ephemeral host left": 0}
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed=", seed+1), func(t *testing.T) {
			opts := Options{Seed: seed + 1, Duration: 30 * time.Second, shape: small()}
			withUsers(&opts)
			stats, err := Run(t, opts)
			if err != nil {
				t.Fatal(err)
			}
			for what := range seen {
				seen[what] += stats.Seen[what]
			}
		})
	}
	for what, n := range seen {
		if n == 0 {
			t.Errorf("no run had the event %q", what)
		}
	}
}
