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
	if room := memoryLimit(live, other) - live - other; room < busyHeadroom {
		t.Errorf("headroom: %d bytes", room)
	}
}
