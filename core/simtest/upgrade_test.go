package simtest

import (
	"fmt"
	"testing"
	"time"
)

func TestUpgradesSurviveFaults(t *testing.T) {
	for seed := range uint64(8) {
		rolling := seed%2 == 0
		t.Run(fmt.Sprintf("seed=%d,rolling=%t", seed+1, rolling), func(t *testing.T) {
			stats, err := Run(t, Options{
				Seed: seed + 1, Duration: 30 * time.Second, shape: small(), upgrading: rolling, oldData: !rolling,
			})
			if err != nil {
				t.Fatal(err)
			}
			if stats.Seen["another release started"] == 0 {
				t.Errorf("no member was upgraded: %v", stats.Seen)
			}
		})
	}
}
