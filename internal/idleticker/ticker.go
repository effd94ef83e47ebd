// Package idleticker is a ticker that costs an idle process one wake-up a tick.
//
// A time.Ticker costs four: the network poller sleeps in whole milliseconds and so wakes twice, and the runtime's monitor thread wakes
// for each timer and once more to see that all is idle. After some quiet ticks this ticker dozes: it waits on a timer of the kernel,
// which the runtime takes for a file.
//
// The monitor then sleeps, and nothing would preempt a goroutine that computes for long. Ordinary system calls wake it, but those of
// socket.Direct don't. Whoever begins work after such a read calls [Ticker.Stir].
//
// Outside Linux, or without a free file descriptor, the ticker never dozes.
package idleticker

import (
	"context"
	"sync/atomic"
	"time"
)

// patience is the number of quiet ticks before a ticker dozes. Waking the monitor costs about as much as two ticks save.
const patience = 4

// Ticker is ready to use as the zero value. A nil Ticker never dozes.
type Ticker struct {
	quiet  atomic.Int64 // ticks since the last Stir
	period atomic.Int64
}

// Stir says that work begins. It may be called at any time, and costs one load while the process is busy.
func (t *Ticker) Stir() {
	if t != nil && t.quiet.Load() != 0 && t.quiet.Swap(0) >= patience {
		// The monitor sleeps until the first timer that it knows of. By then Run uses the runtime's timers again.
		time.AfterFunc(time.Duration(t.period.Load()), func() {})
		wakeMonitor()
	}
}

// Run sends on ticks once a period until ctx ends. Like time.Ticker it keeps its phase, and drops ticks that find no room.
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
		if t == nil || t.quiet.Add(1) < patience || !kernel.sleep(wait) {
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
