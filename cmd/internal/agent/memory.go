package agent

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"slices"

	"github.com/musterhq/muster/internal/limit/budget"
)

const (
	// thriftyGCPercent lets the heap grow by a quarter between collections. Go's default lets it
	// double.
	thriftyGCPercent = 25
	// maxHeadroom is the most garbage, in bytes, that may accumulate when GOGC is above
	// thriftyGCPercent.
	maxHeadroom = 12 << 20
	// largeHeadroom is the most garbage that may accumulate in a large heap, such as that of a whole
	// copy of a large registry. However, GOGC never falls below minGCPercent, because each collection
	// scans the whole heap.
	largeHeadroom = 20 << 20
	minGCPercent  = 10
	// minMemoryLimit is the lowest soft memory limit. Above the limit, the runtime returns free
	// memory to the operating system immediately.
	minMemoryLimit = 96 << 20
)

// tuneGC makes the garbage collector run more often to save memory, unless GOGC is set. Two kinds
// of process keep Go's default while their heap is small:
//
//   - Standalone commands such as `muster dns`, which may serve a whole network.
//   - Agents with an etcd endpoint, because that endpoint creates much garbage.
func tuneGC(c *settings) {
	proxies := slices.ContainsFunc(c.parts, func(p part) bool {
		etcd, ok := p.(*etcdPart)
		return ok && len(etcd.listen) > 0
	})
	switch {
	case os.Getenv("GOGC") != "":
	case c.dataDir != "" && !proxies:
		debug.SetGCPercent(thriftyGCPercent)
		limitHeadroom(thriftyGCPercent, thriftyGCPercent)
	default:
		limitHeadroom(100, 100)
	}
}

// limitMemory sets the runtime's soft memory limit slightly above the memory in use. It schedules
// itself to run again after the next garbage collection. The argument "limit" is the soft limit
// currently in effect.
//
// Without a soft limit, pages freed after a burst of large responses stay resident for minutes.
func limitMemory(b *budget.Budget, limit int64) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}, {Name: "/memory/classes/heap/unused:bytes"}}
	metrics.Read(samples)
	live, fixed := int64(samples[0].Value.Uint64()), int64(samples[1].Value.Uint64()+samples[2].Value.Uint64())
	if want := memoryLimit(live, fixed, b.Pressed() || b.Inbound().Pressed()); want != limit {
		limit = want
		debug.SetMemoryLimit(limit)
	}
	runtime.AddCleanup(new([16]byte), func(limit int64) { limitMemory(b, limit) }, limit)
}

// memoryLimit returns the soft memory limit. The argument "live" is the size of the live heap, and
// "fixed" is the size of the memory that no collection frees. The argument "pressed" is true if
// clients are using much of the memory budget; the limit then allows less garbage.
func memoryLimit(live, fixed int64, pressed bool) int64 {
	const step, runtimeOwn = 2 << 20, 12 << 20
	garbage := live / 4
	if pressed {
		garbage = live / 12
	}
	// Each collection also scans the stacks. With those of many thousand watches and no more room,
	// the collector would run all the time.
	garbage += max(0, fixed-minMemoryLimit) / 4
	return max(minMemoryLimit, (live+garbage+fixed+runtimeOwn)/step*step)
}

// limitHeadroom adjusts GOGC so that about maxHeadroom bytes of garbage can accumulate. It
// schedules itself to run again after the next garbage collection. The argument "percent" is the
// current GOGC value, and "most" is the highest allowed one.
func limitHeadroom(percent, most int) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}}
	metrics.Read(samples)
	if want := min(most, gcPercent(samples[0].Value.Uint64()+samples[1].Value.Uint64())); want != percent {
		percent = want
		debug.SetGCPercent(percent)
	}
	runtime.AddCleanup(new([16]byte), func(percent int) { limitHeadroom(percent, most) }, percent)
}

// gcPercent returns the GOGC value for a live heap size. The value changes in coarse steps, because
// each change stops the world.
func gcPercent(live uint64) int {
	const step = 5
	percent := func(headroom uint64) int { return int(min(100, headroom*100/max(live, 1))) / step * step }
	return max(percent(maxHeadroom), min(thriftyGCPercent, percent(largeHeadroom)), minGCPercent)
}
