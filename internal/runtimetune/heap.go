package runtimetune

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"
)

const (
	// A put leaves about 1.5 KB of garbage, and a collection has little to trace, as the store is free of pointers. So this is a
	// cycle of some milliseconds every 40,000 puts; 96 MiB gained nothing.
	busyHeadroom  = 64 << 20
	lightHeadroom = 16 << 20
)

// heap sets GOGC anew after each collection, to what gives the next one the mode's head-room.
type heap struct {
	mu        sync.Mutex
	light     bool
	percent   int
	allocated uint64 // in all, when garbage was last returned

	ownsLimit     bool // GOMEMLIMIT is not set
	limited       bool
	squeezedUntil time.Time
}

func newHeap() *heap {
	h := &heap{ownsLimit: os.Getenv("GOMEMLIMIT") == ""}
	h.afterCollection()
	return h
}

// afterCollection adjusts GOGC and arranges its own next call: each collection finds the sentinel dead and runs its cleanup.
func (h *heap) afterCollection() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.adjustLocked()
	h.limitLocked()
	runtime.AddCleanup(new([16]byte), (*heap).afterCollection, h)
}

func (h *heap) setLight(light bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.light = light
	h.adjustLocked()
}

// returnGarbage gives free memory back to the system, in the background, if enough was allocated since the last time.
func (h *heap) returnGarbage() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if allocated := read("/gc/heap/allocs:bytes"); allocated-h.allocated > lightHeadroom/2 {
		h.allocated = allocated
		go func() {
			runtime.GC() // a sync.Pool keeps its buffers through one collection
			debug.FreeOSMemory()
		}()
	}
}

func (h *heap) adjustLocked() {
	// Setting it stops the world for some microseconds, so small changes are left out.
	if want := gcPercent(read("/gc/heap/live:bytes"), h.light); want < h.percent*9/10 || want > h.percent*11/10 {
		h.percent = want
		debug.SetGCPercent(want)
	}
}

// gcPercent is the GOGC value that lets the heap grow by the mode's head-room.
func gcPercent(live uint64, light bool) int {
	headroom := uint64(busyHeadroom)
	if light {
		headroom = min(max(lightHeadroom, live/8), busyHeadroom)
	}
	const smallest = 4 << 20 // the runtime's smallest heap is this times GOGC/100
	return int(max(1, headroom*100/max(live, smallest)))
}

// spare is the heap's resident memory that a collection could free.
func spare() int64 {
	return int64(read("/memory/classes/heap/objects:bytes") + read("/memory/classes/heap/free:bytes") - read("/gc/heap/live:bytes"))
}

func read(metric string) uint64 {
	sample := []metrics.Sample{{Name: metric}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
