package runtimetune

import (
	"math"
	"runtime/debug"
	"sync/atomic"
)

// farGoal is a GOGC value that puts the heap's goal thousands of times further away than usual.
const farGoal = 1_000_000

// spareGoroutines leaves the current collection of a large heap to the runtime's background workers. Call it
// several times a second, but not while the process allocates faster than they can collect.
//
// A goroutine that allocates during a collection must first scan 64 KiB of the heap, however little
// it allocates, unless it can take that much from the workers' credit. A fleet has tens of thousands
// of goroutines that allocate a few bytes every few seconds. They would do the whole collection
// ahead of their requests, and stall the member until its hosts leave.
//
// The runtime has no setting for this, but it adds a goroutine's unused allowance to the credit when
// the goroutine exits, at the rate of that moment. A goroutine therefore earns its allowance while
// the heap's goal is far away, and exits when the goal is near again.
func (h *heap) spareGoroutines() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.scanned < largeScan || !h.hasBegunLocked() {
		return
	}
	live, objects, goal := readMetric("/gc/heap/live:bytes"), readMetric("/memory/classes/heap/objects:bytes"), readMetric("/gc/heap/goal:bytes")
	if h.hasRoom(live, objects, goal) && h.earning.CompareAndSwap(false, true) {
		go func() {
			defer h.earning.Store(false)
			h.earnCredit()
		}()
	}
}

// hasRoom reports whether the heap can afford credit. Credit that is earned near the goal would let
// the heap grow without a bound. Earlier credit usually runs out within a tenth beyond the goal,
// because the price of an allocation rises towards that point.
func (h *heap) hasRoom(live, objects, goal uint64) bool {
	return objects < (7*goal+live)/8 && h.fits(goal)
}

// earned makes the allocation of earnCredit escape to the heap.
var earned atomic.Pointer[[64]byte]

// earnCredit does not hold the lock while it allocates, which may have to wait for the collector.
func (h *heap) earnCredit() {
	h.mu.Lock()
	debug.SetGCPercent(farGoal)
	limit := debug.SetMemoryLimit(math.MaxInt64)
	h.mu.Unlock()

	earned.Store(new([64]byte))

	h.mu.Lock()
	defer h.mu.Unlock()
	debug.SetGCPercent(h.percent)
	if h.ownsLimit {
		h.limitLocked()
	} else {
		debug.SetMemoryLimit(limit)
	}
}
