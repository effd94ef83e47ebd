package sdk

import (
	"time"

	"golang.org/x/sys/unix"
)

// newClock returns a reader of CLOCK_BOOTTIME, which, unlike Go's monotonic clock, advances while
// the machine is suspended.
func newClock() func() time.Duration {
	return func() time.Duration {
		var ts unix.Timespec
		if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
			// Linux has had this clock since 2.6.39. Panic if it is missing, because no deadline
			// could be trusted without it.
			panic("sdk: read CLOCK_BOOTTIME: " + err.Error())
		}
		return time.Duration(ts.Nano())
	}
}
