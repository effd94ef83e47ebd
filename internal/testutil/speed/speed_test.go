package speed

import (
	"math"
	"testing"
	"time"
)

func TestADurationFailsAtTwiceItsGoal(t *testing.T) {
	for took, fails := range map[time.Duration]bool{0: false, 2*time.Second - 1: false, 2 * time.Second: true} {
		if err := Check(took, time.Second); (err != nil) != fails {
			t.Errorf("Check(%v, 1s) = %v, want failure: %t", took, err, fails)
		}
	}
}

func TestARatioFailsAtTwiceItsExcess(t *testing.T) {
	for ratio, fails := range map[float64]bool{0.7: false, 1.199: false, 1.201: true, math.NaN(): true} {
		if err := CheckRatio(ratio, 1.1); (err != nil) != fails {
			t.Errorf("CheckRatio(%v, 1.1) = %v, want failure: %t", ratio, err, fails)
		}
	}
}
