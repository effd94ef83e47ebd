package server

import (
	"runtime"
	"runtime/debug"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/internal/limit/budget"
)

var (
	memoryUsedDesc = prometheus.NewDesc("muster_server_memory_used_bytes",
		"Memory that the member uses, without garbage, as of the last garbage collection.", nil, nil)
	memoryLimitDesc = prometheus.NewDesc("muster_server_memory_limit_bytes",
		"The smallest of the host's memory, the control group's limits and GOMEMLIMIT. Absent if unknown.", nil, nil)
	storeCapacityDesc = prometheus.NewDesc("muster_server_store_capacity_bytes",
		"Size of the largest store that fits the memory of the host or control group. Absent if unknown.", nil, nil)
	memoryFullDesc = prometheus.NewDesc("muster_server_memory_full",
		"1 while the member refuses streams, requests or connections for lack of memory.", nil, nil)
)

// Memory returns the bytes of memory that the member uses and may use, and the size of the largest
// store that fits its machine. Zero means unknown.
func (in *Insight) Memory() (used, limit, capacity int64) { return in.server.cfg.memory.measure() }

// IsMemoryFull reports whether the member refuses some clients for lack of memory.
func (in *Insight) IsMemoryFull() bool { return in.server.isMemoryFull() }

func (s *Server) isMemoryFull() bool { return s.budget.IsRefusing() || s.mux.memory.refusedHosts() > 0 }

// measure ignores the resident size, because a healthy member fills spare memory with garbage.
func (m memoryLimits) measure() (used, limit, capacity int64) {
	used = liveMemory()
	if m.process > 0 && used >= m.process-m.process/4 {
		refreshLiveMemory()
	}
	return used, m.process, budget.StoreCapacity(m.system)
}

// refreshLiveMemory starts a garbage collection unless the last one is recent. An idle member
// collects only every two minutes, so a warning would otherwise long outlast its cause.
func refreshLiveMemory() {
	const maxAge = 10 * time.Second

	var stats debug.GCStats
	debug.ReadGCStats(&stats)
	if time.Since(stats.LastGC) > maxAge {
		go runtime.GC()
	}
}

// memoryCollector exports the results of [Insight.Memory] and [Insight.IsMemoryFull] as metrics.
type memoryCollector struct {
	limits memoryLimits
	isFull func() bool
}

func (memoryCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- memoryUsedDesc
	ch <- memoryLimitDesc
	ch <- storeCapacityDesc
	ch <- memoryFullDesc
}

func (c memoryCollector) Collect(ch chan<- prometheus.Metric) {
	used, limit, capacity := c.limits.measure()

	ch <- prometheus.MustNewConstMetric(memoryUsedDesc, prometheus.GaugeValue, float64(used))
	full := 0.0
	if c.isFull() {
		full = 1
	}
	ch <- prometheus.MustNewConstMetric(memoryFullDesc, prometheus.GaugeValue, full)
	if limit > 0 {
		ch <- prometheus.MustNewConstMetric(memoryLimitDesc, prometheus.GaugeValue, float64(limit))
	}
	if capacity > 0 {
		ch <- prometheus.MustNewConstMetric(storeCapacityDesc, prometheus.GaugeValue, float64(capacity))
	}
}
