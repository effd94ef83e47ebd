// Package certclock is the clock by which certificates are issued, renewed and verified, and by
// which hosts that are gone are forgotten.
//
// Tools such as faketime cannot affect a static Go program, so tests shift this clock in a binary
// that is built with the tag testclock. In any other binary it is the system's clock.
package certclock

import "time"

// Variable names the environment variable that holds the shift, such as 9600h for 400 days, in a
// binary that is built with the tag testclock.
const Variable = "MUSTERTEST_CLOCK_OFFSET"

var offset time.Duration

// Shift makes the clock run ahead by d. It must be called before the program's main function.
func Shift(d time.Duration) { offset = d }

// Now returns the current time. It suits the field Time of a tls.Config.
func Now() time.Time { return time.Now().Add(offset) }
