package runtimetune

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// busyHeadroom is how much garbage may accumulate between collections in busy mode. A put
	// allocates about 1.5 KB, so there is a collection every 40,000 puts. It takes only a few
	// milliseconds, because the store has no pointers to trace. A headroom of 96 MiB was no faster.
	busyHeadroom  = 64 << 20
	lightHeadroom = 16 << 20
	// largeScan is the size of the objects with pointers from which a collection takes about a second.
	largeScan = 128 << 20
)

// tracingHeadroom returns the headroom that keeps the cost of tracing the given number of bytes in
// proportion to the allocations. Of a large heap's headroom, collectEarly leaves half unused.
func tracingHeadroom(scanned uint64) uint64 {
	if scanned >= largeScan {
		return scanned * 3 / 2
	}
	return scanned * 3 / 4
}

// heap adjusts GOGC after each collection, so that the next cycle has the mode's headroom.
type heap struct {
	mu      sync.Mutex
	light   bool
	percent int
	// scanned is the size of the objects with pointers, as of shortly after the last collection.
	scanned uint64
	// allocated is the runtime's count of allocated bytes at the last time that memory was returned
	// to the system.
	allocated uint64
	// collecting is set while a collection of collectEarly runs.
	collecting atomic.Bool

	ownsLimit     bool  // GOMEMLIMIT is not set, so this package may set the memory limit
	memory        int64 // what the process may use
	limited       bool
	squeezedUntil time.Time
}

func newHeap(memory int64) *heap {
	h := &heap{ownsLimit: os.Getenv("GOMEMLIMIT") == "", memory: memory}
	h.afterCollection()
	return h
}

// afterCollection adjusts GOGC and arranges to run again after the next collection. It does so by
// registering itself as the cleanup of an unreachable object.
func (h *heap) afterCollection() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.scanned = readMetric("/gc/scan/heap:bytes")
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

// returnGarbage returns free memory to the operating system in the background, if enough has been
// allocated since the last time.
func (h *heap) returnGarbage() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if allocated := readMetric("/gc/heap/allocs:bytes"); allocated-h.allocated > lightHeadroom/2 {
		h.allocated = allocated
		go func() {
			runtime.GC() // a sync.Pool keeps its buffers through one collection
			debug.FreeOSMemory()
		}()
	}
}

// collectEarly starts the collection of a large heap long before the runtime would. The runtime
// starts so late that a rise in the load makes every request help it, for seconds. Clients then
// time out and reconnect, which raises the load further.
func (h *heap) collectEarly() {
	if isOverdue(h.scannedBytes(), reclaimable) && h.collecting.CompareAndSwap(false, true) {
		go func() {
			defer h.collecting.Store(false)
			runtime.GC()
		}()
	}
}

// isOverdue reports whether a large heap has used half of its headroom. It measures no other heap.
func isOverdue(scanned uint64, measure func() (garbage, free uint64)) bool {
	if scanned < largeScan {
		return false
	}
	garbage, _ := measure()
	return garbage >= tracingHeadroom(scanned)/2
}

func (h *heap) scannedBytes() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.scanned
}

func (h *heap) adjustLocked() {
	// SetGCPercent briefly stops the world, so small changes are skipped.
	if want := gcPercent(readMetric("/gc/heap/live:bytes"), h.scanned, h.light); want < h.percent*9/10 || want > h.percent*11/10 {
		h.percent = want
		debug.SetGCPercent(want)
	}
}

// gcPercent returns the GOGC value that lets the heap grow by the mode's headroom.
func gcPercent(live, scanned uint64, light bool) int {
	headroom := uint64(busyHeadroom)
	if light {
		headroom = min(max(lightHeadroom, live/8), busyHeadroom)
	}
	// With a fixed headroom, the cost of collections would grow with the product of the registry's
	// size and the number of clients.
	headroom = max(headroom, tracingHeadroom(min(scanned, live)))
	// The runtime's minimum heap size is this value multiplied by GOGC/100.
	const smallest = 4 << 20
	return int(max(1, headroom*100/max(live, smallest)))
}

// hasMuchGarbage reports whether an extra collection would free enough resident memory to be worth
// its cost.
func (h *heap) hasMuchGarbage() bool {
	garbage, free := reclaimable()
	return garbage+free > max(2*lightHeadroom, h.scannedBytes()/2)
}

// reclaimable returns the resident heap memory that a collection could free, and that is free already.
func reclaimable() (garbage, free uint64) {
	objects := readMetric("/memory/classes/heap/objects:bytes")
	return objects - min(objects, readMetric("/gc/heap/live:bytes")), readMetric("/memory/classes/heap/free:bytes")
}

func readMetric(metric string) uint64 {
	sample := []metrics.Sample{{Name: metric}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
