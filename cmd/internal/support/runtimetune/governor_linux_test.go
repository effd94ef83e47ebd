package runtimetune

import (
	"runtime"
	"testing"
	"time"
)

func TestPolicySwitchesBetweenBusyAndLight(t *testing.T) {
	const tick = 100 * time.Millisecond
	var p policy
	for _, load := range []struct {
		cpu                 time.Duration
		runnable, allocated uint64
	}{{tick, 0, 0}, {tick / 10, 100, 0}, {tick / 2, 0, 8 << 20}} {
		if p.observe(tick, load.cpu, load.runnable, load.allocated) {
			t.Errorf("light under %+v", load)
		}
		for calm := tick; calm < 2*calmTime; calm += tick {
			if light := p.observe(tick, tick/4, 2, 1<<20); light != (calm >= calmTime) {
				t.Errorf("after %v of calm: light is %t", calm, light)
			}
		}
	}
}

func TestQuietPeriodIsReportedOnce(t *testing.T) {
	const tick = 100 * time.Millisecond
	var idle, still quietPeriod
	for passed := tick; passed < 3*calmTime; passed += tick {
		if got := idle.reached(idleShare, tick, tick/30); got != (passed == calmTime) || still.reached(stillShare, tick, tick/30) {
			t.Errorf("after %v: idle is %t, or the process counts as still", passed, got)
		}
	}
}

func TestASuspensionIsNoQuietPeriod(t *testing.T) {
	var still quietPeriod
	if still.reached(stillShare, time.Minute, 0) {
		t.Error("a process that has just resumed would collect its garbage")
	}
}

func TestTheRuntimeFollowsTheLoad(t *testing.T) {
	t.Setenv("GOMAXPROCS", "")
	t.Setenv("GOGC", "")
	g := New(1 << 30)
	g.Start()
	const live = 100 << 20
	ballast := make([]byte, live)
	defer runtime.KeepAlive(ballast)
	runtime.KeepAlive(make([]byte, 3*lightHeadroom)) // simulates the garbage of a burst
	await := func(one bool, headroom uint64) {
		t.Helper()
		for began := time.Now(); ; {
			<-time.After(100 * time.Millisecond)
			g.Tick()
			procs, room := runtime.GOMAXPROCS(0), readMetric("/gc/heap/goal:bytes")-live
			if (procs == 1) == one && room > headroom*3/4 && room < headroom*5/4 {
				return
			}
			if time.Since(began) > 2*time.Minute {
				t.Fatalf("%d processors and %d MiB of head-room; want one: %t, and %d MiB", procs, room>>20, one, headroom>>20)
			}
		}
	}
	await(true, lightHeadroom)
	for began := time.Now(); readMetric("/gc/cycles/forced:gc-cycles") == 0; await(true, lightHeadroom) {
		if time.Since(began) > time.Minute {
			t.Fatal("an idle process keeps its garbage")
		}
	}
	g.Urgent = func() uint64 { return 1 }
	for !g.mode.urgent {
		await(true, lightHeadroom)
	}
	g.ExpectLongWork()
	for began := time.Now(); runtime.GOMAXPROCS(0) != 2; runtime.Gosched() { // without a tick
		if time.Since(began) > time.Minute {
			t.Fatal("long work gets no second processor")
		}
	}
	await(true, lightHeadroom)

	g.urgency.observe(urgentTime, 1) // simulates a minute passing
	await(true, lightHeadroom)
	g.ExpectLongWork()
	if g.second.Load() {
		t.Error("long work gets a second processor without urgent requests")
	}
	for range 2 * busyQueue {
		go func() {
			for t.Context().Err() == nil {
				runtime.Gosched()
			}
		}()
	}
	await(false, burstHeadroom)
}

func TestEnvironmentOverridesGovernor(t *testing.T) {
	t.Setenv("GOMAXPROCS", "3")
	t.Setenv("GOGC", "50")
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(3))
	g := New(1 << 30)
	g.wanted.Store(&mode{light: true})
	g.apply()
	if runtime.GOMAXPROCS(0) != 3 || g.heap != nil {
		t.Errorf("%d processors, heap %v", runtime.GOMAXPROCS(0), g.heap)
	}
}

// A change of GOMAXPROCS waits for the end of a garbage collection, and the raft loop calls Tick.
func TestTickDoesNotWaitForTheRuntime(t *testing.T) {
	t.Setenv("GOMAXPROCS", "1")
	t.Setenv("GOGC", "100")
	g := New(1 << 30)
	g.Start()
	g.applying.Lock()
	defer g.applying.Unlock()
	for g.Urgent = func() uint64 { return 1 }; g.wanted.Load() == nil; g.Tick() {
		<-time.After(60 * time.Millisecond)
	}
}
