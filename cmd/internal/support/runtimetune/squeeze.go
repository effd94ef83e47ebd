package runtimetune

import (
	"math"
	"runtime/debug"
	"time"
)

const (
	// outsideMemory is set aside for what the runtime does not count: the program's code and the
	// kernel's memory for sockets.
	outsideMemory = 64 << 20
	// borrowedMemory is the part of outsideMemory that garbage may take. About 40 MiB of code are
	// resident, and the runtime overshoots its limit by a few MiB.
	borrowedMemory = 16 << 20
	// squeezedMemory is the lowest memory limit that this package sets. A member needs 256 MiB in
	// addition to its data.
	squeezedMemory = 256<<20 - outsideMemory
	squeezeTime    = 5 * time.Second
)

// Squeeze trades processor time for memory for the next few seconds: garbage is collected early,
// and the freed memory is returned to the operating system. Call it while clients hold a lot of
// memory. It has no effect if GOGC or GOMEMLIMIT is set.
func (g *Governor) Squeeze() {
	if h := g.heap; h != nil && h.ownsLimit {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.squeezedUntil = time.Now().Add(squeezeTime)
		if !h.limited {
			h.limitLocked()
		}
	}
}

// limitLocked sets the runtime's soft memory limit. It is tight while a call of Squeeze is in effect or
// the heap is small, and otherwise only keeps garbage within the process's memory.
//
// A small heap has a high GOGC value, which is lowered only some time after a collection has found
// the heap larger. Without a limit, a burst could grow the heap to many times its size meanwhile.
func (h *heap) limitLocked() {
	if !h.ownsLimit {
		return
	}

	live, other := int64(readMetric("/gc/heap/live:bytes")), int64(otherMemory())
	small := h.percent > 100 && other+live+busyHeadroom <= squeezedMemory
	h.limited = small || time.Now().Before(h.squeezedUntil)

	limit := h.ceiling(live, other)
	if h.limited {
		limit = min(limit, h.memoryLimit(live, other))
	}
	debug.SetMemoryLimit(limit)
}

// ceiling returns the limit that keeps garbage and free pages from getting the process killed. A
// process that runs although it has outgrown its memory is swapping, and more collections would only
// slow it down.
func (h *heap) ceiling(live, other int64) int64 {
	if h.memory <= 0 || other+live > h.memory+outsideMemory {
		return math.MaxInt64
	}
	return max(h.memory, other+live+h.leastHeadroom(live, other))
}

// leastHeadroom returns the garbage that any limit allows. A member that is nearly full borrows from
// outsideMemory, and then collects more often.
func (h *heap) leastHeadroom(live, other int64) int64 {
	return min(max(h.memory+borrowedMemory-other-live, 8<<20), 32<<20)
}

// memoryLimit returns the soft memory limit for a live heap of the given size. The limit is always
// well above the memory in use, so that the collector does not thrash. The second argument is the
// result of otherMemory.
func (h *heap) memoryLimit(live, other int64) int64 {
	// A fleet's streams squeeze a member for good. While there is memory to spare, that must not
	// multiply its collections.
	scanned := min(h.scanned, uint64(live))
	wanted := tracingHeadroom(scanned)
	headroom := min(int64(wanted), h.spareMemory(live, other))
	return max(squeezedMemory, other+live+max(h.leastHeadroom(live, other), live/6, headroom))
}

// spareMemory returns the memory that garbage may take.
func (h *heap) spareMemory(live, other int64) int64 { return (h.memory - other - live) / 3 * 2 }

// otherMemory returns the runtime's memory outside heap objects, such as stacks.
func otherMemory() uint64 {
	return readMetric("/memory/classes/total:bytes") - readMetric("/memory/classes/heap/released:bytes") -
		readMetric("/memory/classes/heap/free:bytes") - readMetric("/memory/classes/heap/objects:bytes")
}
