package ops

import (
	"strings"

	dto "github.com/prometheus/client_model/go"
)

// Gauges builds the series of one gauge for a single scrape. It bypasses the registry, whose checks would
// take most of a large scrape's time.
type Gauges struct {
	Family *dto.MetricFamily
	labels []string
}

// NewGauges returns a gauge without series. The names of the labels must be sorted.
func NewGauges(name, help string, labels ...string) Gauges {
	return Gauges{&dto.MetricFamily{Name: &name, Help: &help, Type: dto.MetricType_GAUGE.Enum()}, labels}
}

// Add adds a series, with a value for each label.
func (g Gauges) Add(value int, labels ...string) { g.AddFloat(float64(value), labels...) }

// AddFloat is like Add, for a value that may not fit an int.
func (g Gauges) AddFloat(value float64, labels ...string) {
	// A scrape can have thousands of series, so the parts of each share their allocations.
	s := &struct {
		metric dto.Metric
		gauge  dto.Gauge
		value  float64
	}{value: value}
	pairs := make([]struct {
		pair dto.LabelPair
		text string
	}, len(labels))

	s.gauge.Value, s.metric.Gauge, s.metric.Label = &s.value, &s.gauge, make([]*dto.LabelPair, len(labels))
	for i, text := range labels {
		p := &pairs[i]
		p.text, p.pair.Name, p.pair.Value = strings.ToValidUTF8(text, "?"), &g.labels[i], &p.text
		s.metric.Label[i] = &p.pair
	}
	g.Family.Metric = append(g.Family.Metric, &s.metric)
}
