package hub

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/internal/protocol/follow"
)

// counts holds the values of the metrics.
type counts struct {
	subscriptions        int
	frames, builds, slow uint64
	updates              [len(modeNames)]uint64
}

var modeNames = [...]string{follow.Delta: "delta", follow.Complete: "complete", follow.Unchanged: "unchanged", follow.Denied: "denied"}

var (
	streamsDesc       = prometheus.NewDesc("muster_follow_streams", "Number of clients that follow parts of the registry at this member.", nil, nil)
	topicsDesc        = prometheus.NewDesc("muster_follow_topics", "Number of distinct topics (services, nodes, addresses and lists) that clients follow.", nil, nil)
	subscriptionsDesc = prometheus.NewDesc("muster_follow_subscriptions", "Number of followed topics, summed over all clients.", nil, nil)
	cacheDesc         = prometheus.NewDesc("muster_follow_cache_bytes", "Memory used for recent changes and complete states of followed topics.", nil, nil)
	framesDesc        = prometheus.NewDesc("muster_follow_frames_total", "Frames sent to followers, including heartbeats.", nil, nil)
	updatesDesc       = prometheus.NewDesc("muster_follow_updates_total", "Updates of topics sent to followers, by kind: delta, complete, unchanged or denied.", []string{"kind"}, nil)
	buildsDesc        = prometheus.NewDesc("muster_follow_states_built_total", "Times that the complete state of a topic was encoded.", nil, nil)
	slowDesc          = prometheus.NewDesc("muster_follow_slow_streams_total", "Streams ended because their clients read too slowly.", nil, nil)
)

// Describe implements prometheus.Collector.
func (h *Hub) Describe(out chan<- *prometheus.Desc) { prometheus.DescribeByCollect(h, out) }

// Collect implements prometheus.Collector.
func (h *Hub) Collect(out chan<- prometheus.Metric) {
	h.mu.Lock()
	c, topics, cached := h.counts, len(h.topics), h.deltas.bytes+h.states.bytes
	h.mu.Unlock()
	for desc, n := range map[*prometheus.Desc]int{streamsDesc: int(h.streams.Load()), topicsDesc: topics, subscriptionsDesc: c.subscriptions, cacheDesc: cached} {
		out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(n))
	}
	for desc, n := range map[*prometheus.Desc]uint64{framesDesc: c.frames, buildsDesc: c.builds, slowDesc: c.slow} {
		out <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(n))
	}
	for mode, name := range modeNames {
		out <- prometheus.MustNewConstMetric(updatesDesc, prometheus.CounterValue, float64(c.updates[mode]), name)
	}
}
