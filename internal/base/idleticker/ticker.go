// Package idleticker provides a ticker that wakes an idle process only once per tick.
//
// A time.Ticker causes four wake-ups per tick. Two are in the network poller, which sleeps in whole
// milliseconds. The other two are in the runtime's monitor thread, which wakes for each timer and
// again to find the process idle. After a few idle ticks, this ticker enters idle mode and waits on
// a kernel timer, which the runtime treats as a file.
//
// The monitor thread then sleeps and cannot preempt long-running goroutines. Ordinary system calls
// wake it, but those of socket.Direct do not. Code that starts work after reading from a
// socket.Direct connection must call [Ticker.Stir].
//
// Idle mode requires Linux and a free file descriptor.
package idleticker

import (
	"context"
	"sync/atomic"
	"time"
)

// idleTicks is the number of ticks without activity before idle mode starts. Short idle periods are
// not worth it: leaving idle mode wakes the runtime's monitor thread, and that cancels out the
// savings of about two idle ticks.
const idleTicks = 4

// A Ticker delivers periodic ticks. The zero value is ready to use. A nil Ticker never enters idle
// mode.
type Ticker struct {
	quiet  atomic.Int64 // ticks since the last Stir
	period atomic.Int64
}

// Stir records activity and ends idle mode. It is safe for concurrent use, and costs one atomic
// load while the process is busy.
func (t *Ticker) Stir() {
	if t != nil && t.quiet.Load() != 0 && t.quiet.Swap(0) >= idleTicks {
		// The runtime's monitor thread sleeps until the next runtime timer fires, so start a dummy
		// timer to limit that sleep to one period. By then, Run has left idle mode and uses runtime
		// timers again.
		time.AfterFunc(time.Duration(t.period.Load()), func() {})
		wakeMonitor()
	}
}

// Run sends the time on the ticks channel once per period until ctx is done. Like time.Ticker, it
// does not drift, and it drops ticks if the channel is full.
func (t *Ticker) Run(ctx context.Context, period time.Duration, ticks chan<- time.Time) {
	var kernel alarm
	if t != nil {
		t.period.Store(int64(period))
		kernel = openAlarm()
		defer kernel.close()
		defer context.AfterFunc(ctx, kernel.close)()
	}
	timer := time.NewTimer(period)
	defer timer.Stop()
	for began := time.Now(); ; {
		wait := period - time.Since(began)%period
		if t == nil || t.quiet.Add(1) < idleTicks || !kernel.sleep(wait) {
			timer.Reset(wait)
			select {
			case <-ctx.Done():
				return
			case <-timer.C:
			}
		}
		select {
		case ticks <- time.Now():
		default:
		}
	}
}
