package agent

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"slices"

	"github.com/musterhq/muster/internal/budget"
)

const (
	// thriftyGCPercent lets the heap grow by a quarter between collections. Go's default lets it
	// double.
	thriftyGCPercent = 25
	// maxHeadroom limits how much garbage may accumulate when GOGC is above thriftyGCPercent.
	maxHeadroom = 12 << 20
	// minMemoryLimit is the lowest soft memory limit. Above the limit, the runtime returns free
	// memory to the operating system immediately.
	minMemoryLimit = 96 << 20
)

// tuneGC makes the garbage collector run more often to save memory, unless GOGC is set. There are
// two exceptions: standalone commands such as `muster dns`, which may serve a whole network, and
// agents with an etcd endpoint, which creates much garbage. They keep Go's default while the heap
// is small.
func tuneGC(c *settings) {
	proxies := slices.ContainsFunc(c.parts, func(p part) bool {
		etcd, ok := p.(*etcdPart)
		return ok && len(etcd.listen) > 0
	})
	switch {
	case os.Getenv("GOGC") != "":
	case c.dataDir != "" && !proxies:
		debug.SetGCPercent(thriftyGCPercent)
	default:
		limitHeadroom(100)
	}
}

// limitMemory sets the runtime's soft memory limit slightly above the memory in use, and runs again
// after the next collection. limit is the soft limit currently in effect. Without a limit, pages
// freed after a burst of large responses stay resident for minutes.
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

// memoryLimit returns the soft memory limit, given the size of the live heap and of the fixed
// memory that no collection frees. It allows less garbage if pressed is set, which means that
// clients are using much of the memory budget.
func memoryLimit(live, fixed int64, pressed bool) int64 {
	const step, runtimeOwn = 2 << 20, 12 << 20
	garbage := live / 4
	if pressed {
		garbage = live / 12
	}
	return max(minMemoryLimit, (live+garbage+fixed+runtimeOwn)/step*step)
}

// limitHeadroom adjusts GOGC so that garbage stays near maxHeadroom, and runs again after the next
// collection. percent is the current GOGC value.
func limitHeadroom(percent int) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}}
	metrics.Read(samples)
	if want := gcPercent(samples[0].Value.Uint64() + samples[1].Value.Uint64()); want != percent {
		percent = want
		debug.SetGCPercent(percent)
	}
	runtime.AddCleanup(new([16]byte), limitHeadroom, percent)
}

// gcPercent returns the GOGC value for a live heap size. The value changes in coarse steps, because
// each change stops the world.
func gcPercent(live uint64) int {
	const step = 5
	return max(thriftyGCPercent, int(min(100, maxHeadroom*100/max(live, 1)))/step*step)
}
