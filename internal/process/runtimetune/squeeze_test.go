package runtimetune

import (
	"math"
	"runtime/debug"
	"testing"
	"time"
)

func TestASqueezeLimitsMemoryOnlyWhileItLasts(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	g := &Governor{heap: &heap{ownsLimit: true}}
	g.Squeeze()
	if limit := debug.SetMemoryLimit(-1); limit < squeezedMemory || limit == math.MaxInt64 {
		t.Errorf("the limit is %d during a squeeze", limit)
	}
	g.heap.squeezedUntil = time.Time{}
	g.heap.limitLocked()
	if limit := debug.SetMemoryLimit(-1); limit != math.MaxInt64 {
		t.Errorf("the limit is %d after a squeeze", limit)
	}
}

func TestALargeHeapKeepsItsHeadroomInASqueeze(t *testing.T) {
	const live, other = 2 << 30, 100 << 20
	if room := new(heap).memoryLimit(live, other) - live - other; room < busyHeadroom {
		t.Errorf("headroom: %d bytes", room)
	}
}

func TestASqueezeLeavesAFleetsMemberTheHeadroomThatFits(t *testing.T) {
	const live, other = 600, 250 // MiB
	for memory, want := range map[int64]int64{4000: 800, 1300: 300, 900: live / 6} {
		h := &heap{scanned: 400 << 20, memory: memory << 20}
		if got := h.memoryLimit(live<<20, other<<20)>>20 - live - other; got != want {
			t.Errorf("with %d MiB, the headroom is %d MiB; want %d", memory, got, want)
		}
	}
}
