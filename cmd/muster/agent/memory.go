package agent

import (
	"os"
	"runtime/debug"
	"slices"
)

// thriftyGCPercent lets the heap grow by a quarter between collections. Go's default lets it double.
const thriftyGCPercent = 25

// saveMemory trades processor time for memory in an agent that makes little garbage. It leaves the collector alone if GOGC is set,
// in the single-part commands, which may serve a whole network, and beside an etcd endpoint, where each call makes garbage.
func saveMemory(c *config) {
	proxies := slices.ContainsFunc(c.parts, func(p part) bool {
		etcd, ok := p.(*etcdPart)
		return ok && len(etcd.listen) > 0
	})
	if os.Getenv("GOGC") == "" && c.dataDir != "" && !proxies {
		debug.SetGCPercent(thriftyGCPercent)
	}
}
