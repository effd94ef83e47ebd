package runtimetune

import (
	"math"
	"runtime"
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

// A busy process may adjust GOGC long after the collection that found a larger heap.
func TestALateAdjustmentDoesNotMultiplyAGrownHeap(t *testing.T) {
	if !runsAlone(t) {
		return
	}
	h := &heap{ownsLimit: true}
	runtime.GC()
	h.noteCollection()
	grown := make([]byte, 40<<20)
	runtime.GC()
	if goal := readMetric("/gc/heap/goal:bytes"); goal > squeezedMemory {
		t.Errorf("with 40 MiB in use, the heap may grow to %d MiB", goal>>20)
	}

	large := make([]byte, squeezedMemory)
	runtime.GC()
	h.noteCollection()
	if limit := debug.SetMemoryLimit(-1); limit != math.MaxInt64 {
		t.Errorf("a large heap is limited to %d MiB", limit>>20)
	}
	runtime.KeepAlive(grown)
	runtime.KeepAlive(large)
}

func TestASmallHeapKeepsTheUsersLimit(t *testing.T) {
	const usersLimit = 5 << 30
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(usersLimit))
	(&heap{percent: 1600}).limitLocked()
	if limit := debug.SetMemoryLimit(-1); limit != usersLimit {
		t.Errorf("the limit is %d; want %d", limit, usersLimit)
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

func TestTheSmallestMemberHasNoMemoryToSpareForGarbage(t *testing.T) {
	if !runsAlone(t) {
		return
	}
	const live, other = 80 << 20, 70 << 20
	h := newHeap(256 << 20)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.scanned = largeScan
	if limit := h.memoryLimit(live, other); limit != squeezedMemory {
		t.Errorf("the limit is %d MiB; want %d", limit>>20, squeezedMemory>>20)
	}
}

func TestANearlyFullMemberKeepsItsGarbageAndCodeWithinItsMemory(t *testing.T) {
	const memory, code, live = 256 << 20, 40 << 20, 80 << 20
	h := &heap{memory: memory - outsideMemory}
	for other := int64(80 << 20); other <= 125<<20; other += 5 << 20 {
		if limit := min(h.ceiling(live, other), h.memoryLimit(live, other)); limit+code > memory {
			t.Errorf("with %d MiB in use, the limit is %d MiB", (live+other)>>20, limit>>20)
		}
	}
}

func TestGarbageBesideALargeStoreStaysWithinTheMemory(t *testing.T) {
	const other = 20 // MiB
	h := &heap{memory: 512<<20 - outsideMemory}
	for live, want := range map[int64]int64{200: 448, 420: 464, 470: 498, 600: math.MaxInt64 >> 20} {
		if got := h.ceiling(live<<20, other<<20) >> 20; got != want {
			t.Errorf("with %d MiB in use, the limit is %d MiB; want %d", live, got, want)
		}
	}
}
