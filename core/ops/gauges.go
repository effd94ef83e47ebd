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
func (g Gauges) Add(value int, labels ...string) {
	m := &dto.Metric{Gauge: &dto.Gauge{Value: new(float64(value))}, Label: make([]*dto.LabelPair, len(labels))}
	for i, text := range labels {
		m.Label[i] = &dto.LabelPair{Name: &g.labels[i], Value: new(strings.ToValidUTF8(text, "?"))}
	}
	g.Family.Metric = append(g.Family.Metric, m)
}
