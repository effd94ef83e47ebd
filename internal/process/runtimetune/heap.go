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
	// busyHeadroom is how much garbage may accumulate between collections in busy mode. A put
	// allocates about 1.5 KB, so there is a collection every 40,000 puts. It takes only a few
	// milliseconds, because the store has no pointers to trace. A headroom of 96 MiB was no faster.
	busyHeadroom  = 64 << 20
	lightHeadroom = 16 << 20
)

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

	ownsLimit     bool // GOMEMLIMIT is not set, so this package may set the memory limit
	limited       bool
	squeezedUntil time.Time
}

func newHeap() *heap {
	h := &heap{ownsLimit: os.Getenv("GOMEMLIMIT") == ""}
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
	headroom = max(headroom, min(scanned, live)*3/4)
	// The runtime's minimum heap size is this value multiplied by GOGC/100.
	const smallest = 4 << 20
	return int(max(1, headroom*100/max(live, smallest)))
}

// reclaimable returns the resident heap memory that a collection could free.
func reclaimable() int64 {
	return int64(readMetric("/memory/classes/heap/objects:bytes") + readMetric("/memory/classes/heap/free:bytes") - readMetric("/gc/heap/live:bytes"))
}

func readMetric(metric string) uint64 {
	sample := []metrics.Sample{{Name: metric}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
