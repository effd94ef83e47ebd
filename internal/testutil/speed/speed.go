// Package speed checks the speed goals of the long proofs. Timings are noisy, so a proof prints its
// figure and fails only at twice the goal. The package is not for losses, memory limits or deadlines
// that the product promises, such as a TTL.
package speed

import (
	"fmt"
	"time"
)

// Limit returns the duration at which Check fails. A proof must wait at least that long.
func Limit(goal time.Duration) time.Duration { return 2 * goal }

// Check returns an error if took is at least twice the goal.
func Check(took, goal time.Duration) error {
	if took < Limit(goal) {
		return nil
	}
	return fmt.Errorf("took %v, at least twice the goal of %v", took, goal)
}

// CheckRatio is like Check for a goal slightly above 1, but doubles only the excess over 1.
func CheckRatio(ratio, goal float64) error {
	limit := 1 + 2*(goal-1)
	if ratio < limit {
		return nil
	}
	return fmt.Errorf("the ratio is %.3f; the goal is %.3g, and the limit %.3g", ratio, goal, limit)
}
