package simtest

import (
	"fmt"
	"testing"
	"time"
)

func TestEachAppendedValueAppearsOnceUnderItsNumber(t *testing.T) {
	var total Stats
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed=", seed+1), func(t *testing.T) {
			stats, err := Run(t, Options{
				Seed: seed + 1, Members: 3, Duration: 30 * time.Second, shape: small(),
				sequences: true, upgrading: seed < 2, quotas: seed == 2, users: seed == 3,
			})
			if err != nil {
				t.Fatal(err)
			}
			total.add(stats)
		})
	}
	for _, event := range []string{
		"append acknowledged", "append stale", "append refused",
		"append resolved as APPENDED", "append resolved as NOT_APPENDED",
	} {
		if total.Seen[event] == 0 {
			t.Errorf("no %s: %v", event, total.Seen)
		}
	}
}
