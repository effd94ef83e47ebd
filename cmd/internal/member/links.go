package member

import (
	"context"
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// linkMetrics reports the state of the replicas of other data centres. These metrics are exported
// by members rather than by link processes, so that a replica is reported even if no link is
// running.
type linkMetrics struct {
	read              func() []linkstate.Copy
	age, count, held  *prometheus.Desc
	problems, skipped *prometheus.Desc
	heldKeys          *prometheus.Desc
}

// newLinkMetrics returns a collector that reads the link cursors from this member's local state on
// each scrape. It reports nothing if the cluster has no data centre name, because such a cluster
// has no links.
func newLinkMetrics(ctx context.Context, client *sdk.Client, index *lazyCatalog) linkMetrics {
	labels := []string{"dc", "copy"}
	return linkMetrics{
		read: func() []linkstate.Copy {
			if s := index.Snapshot(); s == nil || s.DC() == "" {
				return nil
			}
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			// Ignore the error, because other alerts cover read failures.
			copies, _ := linkstate.Copies(ctx, client, sdk.WithSerializable())
			return copies
		},
		age:   prometheus.NewDesc("muster_link_age_seconds", "Time since the replica of another data centre was last known to be current; +Inf if never.", labels, nil),
		count: prometheus.NewDesc("muster_link_records", "Number of service instances or keys in the replica of another data centre.", labels, nil),
		held:  prometheus.NewDesc("muster_link_deletes_held", "1 while deletions from the replica are postponed because the source cluster was restored or bootstrapped again.", labels, nil),

		problems: prometheus.NewDesc("muster_link_problems", "Number of problems with replication from another data centre; see 'muster ctl dc list' for details.", labels, nil),
		skipped:  prometheus.NewDesc("muster_link_skipped_keys", "Number of keys from another data centre that were not replicated because this cluster rejected them.", labels, nil),
		heldKeys: prometheus.NewDesc("muster_link_held_keys",
			"Number of replicated keys that keep their local value because the source's data may be older.",
			labels, nil),
	}
}

// Describe implements prometheus.Collector.
func (m linkMetrics) Describe(out chan<- *prometheus.Desc) {
	out <- m.age
	out <- m.count
	out <- m.held
	out <- m.problems
	out <- m.skipped
	out <- m.heldKeys
}

// Collect implements prometheus.Collector.
func (m linkMetrics) Collect(out chan<- prometheus.Metric) {
	for _, c := range m.read() {
		name, age, held := "registry", math.Inf(1), 0.0
		if c.To != "" {
			name = "keys " + c.To
		}
		if !c.Heard.IsZero() {
			age = max(0, time.Since(c.Heard).Seconds())
		}
		if !c.Replaced.IsZero() {
			held = 1
		}
		problems := len(c.Problems())
		if c.Stale(time.Now()) {
			problems++
		}
		for desc, value := range map[*prometheus.Desc]float64{
			m.age: age, m.count: float64(c.Count), m.held: held, m.problems: float64(problems), m.skipped: float64(c.Skipped),
			m.heldKeys: float64(c.Held.Count),
		} {
			// Skip the metric if its label, which contains a key prefix, is not valid UTF-8.
			if metric, err := prometheus.NewConstMetric(desc, prometheus.GaugeValue, value, c.DC, name); err == nil {
				out <- metric
			}
		}
	}
}
