package budget

import "github.com/prometheus/client_golang/prometheus"

func describe(name, help string) *prometheus.Desc {
	return prometheus.NewDesc("muster_budget_"+name, help, []string{"part"}, nil)
}

var (
	limitDesc     = describe("limit_bytes", "Size of the memory budget for responses (part=answers) or requests (part=requests).")
	usedDesc      = describe("used_bytes", "Bytes of the memory budget in use by large responses or requests.")
	waitingDesc   = describe("waiting_requests", "Requests that are waiting for memory or for a concurrency slot.")
	refusedDesc   = describe("refused_total", "Requests refused because they waited too long for memory or for a concurrency slot.")
	reclaimedDesc = describe("reclaimed_total", "Stalled clients disconnected because the budget was full.")
)

// Describe implements prometheus.Collector.
func (b *Budget) Describe(ch chan<- *prometheus.Desc) { prometheus.DescribeByCollect(b, ch) }

// Collect implements prometheus.Collector.
func (b *Budget) Collect(ch chan<- prometheus.Metric) {
	for part, s := range map[string]Stats{"answers": b.Stats(), "requests": b.Inbound().Stats()} {
		ch <- prometheus.MustNewConstMetric(limitDesc, prometheus.GaugeValue, float64(s.Limit), part)
		ch <- prometheus.MustNewConstMetric(usedDesc, prometheus.GaugeValue, float64(s.Used), part)
		ch <- prometheus.MustNewConstMetric(waitingDesc, prometheus.GaugeValue, float64(s.Waiting), part)
		ch <- prometheus.MustNewConstMetric(refusedDesc, prometheus.CounterValue, float64(s.Refused), part)
		ch <- prometheus.MustNewConstMetric(reclaimedDesc, prometheus.CounterValue, float64(s.Reclaimed), part)
	}
}
