package inspect

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/internal/diagnosis/problem"
)

var (
	problemsDesc = prometheus.NewDesc("muster_problems",
		"Number of current problems in this member's view, by kind and by severity (critical or warning); 'muster ctl doctor' lists them.", []string{"kind", "severity"}, nil)
	releaseDesc = prometheus.NewDesc("muster_server_release", "1 for the release of Muster that the member runs.", []string{"release"}, nil)
)

// A collector applies the rules on each scrape. Its labels contain no names, because a scrape needs
// no login.
type collector struct{ *API }

// Describe implements prometheus.Collector.
func (collector) Describe(out chan<- *prometheus.Desc) {
	out <- problemsDesc
	out <- releaseDesc
}

// Collect implements prometheus.Collector.
func (c collector) Collect(out chan<- prometheus.Metric) {
	out <- prometheus.MustNewConstMetric(releaseDesc, prometheus.GaugeValue, 1, ownRelease())
	// A scrape must not wait for a hung member. It then uses the survey that the last scrape began.
	const maxAge = 5 * time.Minute
	s := c.recentSurvey(context.Background(), maxAge, surveyWait)
	type series struct {
		problem.Kind
		problem.Severity
	}
	v, counts := c.node.View(), map[series]float64{}
	for _, f := range c.diagnoseAll(v, s).found {
		counts[series{f.Kind, f.Severity}]++
	}
	for _, kind := range problem.Kinds {
		for _, severity := range problem.Severities {
			out <- prometheus.MustNewConstMetric(problemsDesc, prometheus.GaugeValue, counts[series{kind, severity}], string(kind), string(severity))
		}
	}
}
