package idleticker

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"time"
)

func run(t *testing.T, ticker *Ticker, period time.Duration) <-chan time.Time {
	t.Helper()
	ticks := make(chan time.Time, 1)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { ticker.Run(ctx, period, ticks) })
	t.Cleanup(func() { cancel(); running.Wait() })
	return ticks
}

func TestTicksAreNeverEarly(t *testing.T) {
	const period = 2 * time.Millisecond
	var ticker Ticker
	began := time.Now()
	ticks := run(t, &ticker, period)
	for n := time.Duration(1); n < 20*idleTicks; n++ {
		if at := (<-ticks).Sub(began); at < n*period {
			t.Fatalf("tick %d came after %v", n, at)
		}
		if n%(3*idleTicks) == 0 {
			ticker.Stir()
		}
	}
}

func TestWorkAfterAStirIsPreemptedForTicks(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	var ticker Ticker
	ticks := run(t, &ticker, 20*time.Millisecond)
	for range 3 * idleTicks {
		<-ticks
	}
	ticker.Stir()
	for began := time.Now(); len(ticks) == 0; {
		// The limit is well below one minute, which is how long the runtime's monitor thread sleeps
		// if no timer wakes it.
		if time.Since(began) > 20*time.Second {
			t.Fatal("no tick arrived while a goroutine was busy")
		}
	}
}

func TestAnAlarmSleepsUntilItRingsOrIsClosed(t *testing.T) {
	a := openAlarm()
	if !a.sleep(time.Nanosecond) {
		t.Error("it didn't ring")
	}
	time.AfterFunc(time.Millisecond, a.close)
	if a.sleep(time.Hour) || (alarm{}).sleep(time.Hour) {
		t.Error("a closed or missing alarm rang")
	}
}
