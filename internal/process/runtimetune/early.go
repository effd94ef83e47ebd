package runtimetune

import (
	"runtime"
	"runtime/metrics"
	"time"
)

// isDue reports whether the caller must now call collect. A large heap is collected long before the
// runtime would begin. The runtime begins so late that a rise in the load makes every request help
// it, for seconds. Clients then time out and reconnect, which raises the load further.
//
// While a fleet reconnects, the member has no time for a collection. The headroom is then widened
// instead, if that fits in memory.
func (h *heap) isDue(crowded, hasTurn bool) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	live := readMetric("/gc/heap/live:bytes")
	due, postponed := h.earlyGarbageLocked(live, crowded)
	if postponed {
		h.widened = true
		h.adjustLocked()
		h.limitLocked()
	}
	if due == 0 || h.hasBegunLocked() {
		return false
	}
	// The runtime may begin at 70 % of its headroom. A member close to that does not wait for its turn.
	if latest := (readMetric("/gc/heap/goal:bytes") - live) * 2 / 3; !hasTurn || due > latest {
		due = latest
	}
	return readMetric("/gc/heap/allocs:bytes")-h.collected >= due && h.collecting.CompareAndSwap(false, true)
}

// earlyGarbageLocked returns the garbage at which a collection begins early, or 0 if none does.
func (h *heap) earlyGarbageLocked(live uint64, crowded bool) (due uint64, postponed bool) {
	if crowded && h.fits(live+crowdHeadroom(h.scanned)) {
		return 0, true
	}
	return tracingHeadroom(h.scanned) * 3 / 10, false
}

// collect collects garbage, unless the runtime has begun to since readPauses returned pauses. If spare
// is set, it calls spareGoroutines as soon as the collection has begun. The next tick would be too
// late, because it waits behind the goroutines that are collecting.
func (h *heap) collect(pauses uint64, spare bool) {
	defer h.collecting.Store(false)
	if readPauses() != pauses {
		return
	}
	if spare {
		go func() {
			for readPauses() == pauses {
				time.Sleep(time.Millisecond)
			}
			h.spareGoroutines()
		}()
	}
	runtime.GC()
}

// hasBegunLocked reports whether a collection has begun since noteCollection last ran.
func (h *heap) hasBegunLocked() bool { return readPauses() != h.pauses }

// readPauses returns how often the collector has stopped the world, as it does to begin a collection.
func readPauses() (n uint64) {
	sample := []metrics.Sample{{Name: "/sched/pauses/total/gc:seconds"}}
	metrics.Read(sample)
	for _, count := range sample[0].Value.Float64Histogram().Counts {
		n += count
	}
	return n
}
