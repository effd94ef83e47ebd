package member

import (
	"context"
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/internal/linkstate"
	"github.com/musterhq/muster/sdk"
)

// linkMetrics reports the state of the copies of other data centres. Members do so, and not the copiers, so that a copy without any
// copier is reported too.
type linkMetrics struct {
	read              func() []linkstate.Copy
	age, count, held  *prometheus.Desc
	problems, skipped *prometheus.Desc
}

// newLinkMetrics reads the cursors at each scrape, from this member's own state. A cluster without a name has none.
func newLinkMetrics(ctx context.Context, client *sdk.Client, index *lateIndex) linkMetrics {
	labels := []string{"dc", "copy"}
	return linkMetrics{
		read: func() []linkstate.Copy {
			if s := index.Snapshot(); s == nil || s.DC() == "" {
				return nil
			}
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			copies, _ := linkstate.Copies(ctx, client, sdk.WithSerializable()) // a member that can't read has alerts of its own
			return copies
		},
		age:   prometheus.NewDesc("muster_link_age_seconds", "Time since the copy of another data centre was last known to be current; +Inf if never.", labels, nil),
		count: prometheus.NewDesc("muster_link_records", "Instances, or plain keys, in the copy of another data centre.", labels, nil),
		held:  prometheus.NewDesc("muster_link_deletes_held", "1 while deletes wait because the source was restored or founded anew.", labels, nil),

		problems: prometheus.NewDesc("muster_link_problems", "Problems of the copy of another data centre, which 'muster ctl dc list' explains.", labels, nil),
		skipped:  prometheus.NewDesc("muster_link_skipped_keys", "Keys of another data centre that this cluster rejected.", labels, nil),
	}
}

// Describe implements prometheus.Collector.
func (m linkMetrics) Describe(out chan<- *prometheus.Desc) {
	out <- m.age
	out <- m.count
	out <- m.held
	out <- m.problems
	out <- m.skipped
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
		} {
			if metric, err := prometheus.NewConstMetric(desc, prometheus.GaugeValue, value, c.DC, name); err == nil { // keys need not be UTF-8
				out <- metric
			}
		}
	}
}
