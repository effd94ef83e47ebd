package retry

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestDelaysDoubleUpToMaxUntilReset(t *testing.T) {
	b := Backoff{First: 3, Max: 20}
	for range 2 {
		for i, want := range []time.Duration{3, 6, 12, 20, 20} {
			if got := b.Next(); got != want {
				t.Errorf("delay %d = %v, want %v", i, got, want)
			}
		}
		b.Reset()
	}
}

func TestDelayStaysWithinBounds(t *testing.T) {
	b := Backoff{First: time.Hour, Max: math.MaxInt64}
	for n, want := range map[int]time.Duration{-1: time.Hour, 22: b.Max, 64: b.Max, math.MaxInt: b.Max} {
		if got := b.Delay(n); got != want {
			t.Errorf("Delay(%d) = %v, want %v", n, got, want)
		}
	}
	if got := (Backoff{First: 5, Max: 2}).Delay(0); got != 2 {
		t.Errorf("with First above Max, Delay(0) = %v, want Max", got)
	}
}

func TestRaise(t *testing.T) {
	b := Backoff{First: 1, Max: math.MaxInt64}
	for _, step := range [][2]time.Duration{{10, 10}, {10, 20}, {b.Max - 1, b.Max - 1}, {0, b.Max}, {0, b.Max}} {
		b.Raise(step[0])
		if got := b.Next(); got != step[1] {
			t.Errorf("delay after Raise(%d) = %d, want %d", step[0], got, step[1])
		}
	}
}

func TestJitter(t *testing.T) {
	b := Jittered(100, 100)
	seen := map[time.Duration]bool{}
	for range 100 {
		seen[b.Next()] = true
	}
	if len(seen) < 2 {
		t.Errorf("delays do not vary: %v", seen)
	}
	if n := testing.AllocsPerRun(10, func() { b.Next() }); n != 0 {
		t.Errorf("Next allocates %v times", n)
	}
	for random, want := range map[float64]time.Duration{0: 50, 0.5: 75, 1: 100} {
		b.Rand = func() float64 { return random }
		if got := b.Next(); got != want {
			t.Errorf("delay with random number %v = %v, want %v", random, got, want)
		}
	}
}

func TestWaitEndsWithContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		b, start, waits := Backoff{First: time.Second, Max: time.Minute}, time.Now(), 0
		for b.Wait(ctx) {
			waits++
		}
		if took := time.Since(start); waits != 2 || took != 5*time.Second {
			t.Errorf("%d complete waits in %v, want 2 in 5s", waits, took)
		}
		if Sleep(ctx, 0) {
			t.Error("Sleep reports that a canceled context is active")
		}
	})
}
