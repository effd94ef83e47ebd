// Package certclock is the clock by which certificates are issued, renewed and verified.
//
// Tests of the real binary shift it with the environment variable MUSTERTEST_CLOCK_OFFSET, such as
// 9600h for 400 days. Tools such as faketime cannot affect a static Go program.
package certclock

import (
	"os"
	"sync"
	"time"
)

// Variable names the environment variable that shifts the clock by a duration.
const Variable = "MUSTERTEST_CLOCK_OFFSET"

var offset = sync.OnceValue(func() time.Duration {
	d, _ := time.ParseDuration(os.Getenv(Variable)) // zero if unset
	return d
})

// Now returns the current time. It suits the field Time of a tls.Config.
func Now() time.Time { return time.Now().Add(offset()) }
