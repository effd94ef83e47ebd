package agent

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"slices"
)

const (
	// thriftyGCPercent lets the heap grow by a quarter between collections. Go's default lets it double.
	thriftyGCPercent = 25
	// maxHeadroom is the most garbage that is allowed beyond that quarter.
	maxHeadroom = 12 << 20
)

// saveMemory trades processor time for memory, unless GOGC is set. The single-part commands may
// serve a whole network, and each call to an etcd endpoint makes garbage, so these keep Go's default
// while their heap is small.
func saveMemory(c *config) {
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

// limitHeadroom adjusts GOGC, which is now percent, and runs again after the next collection.
func limitHeadroom(percent int) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}}
	metrics.Read(samples)
	if want := gcPercent(samples[0].Value.Uint64() + samples[1].Value.Uint64()); want != percent {
		percent = want
		debug.SetGCPercent(percent)
	}
	runtime.AddCleanup(new([16]byte), limitHeadroom, percent)
}

// gcPercent returns GOGC for a live size. It moves in steps, because each change stops the world.
func gcPercent(live uint64) int {
	const step = 5
	return max(thriftyGCPercent, int(min(100, maxHeadroom*100/max(live, 1)))/step*step)
}
