package sdk

import (
	"time"

	"golang.org/x/sys/unix"
)

// newClock returns a reader of CLOCK_BOOTTIME, which, unlike Go's monotonic clock, advances while
// the machine is suspended.
//
// Under testing/synctest, it reads the fake clock instead, which the session's timers also follow.
// Only that clock has no monotonic reading for Round to strip.
func newClock() func() time.Duration {
	if origin := time.Now(); origin == origin.Round(0) {
		return func() time.Duration { return time.Since(origin) }
	}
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
