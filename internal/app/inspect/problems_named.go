package inspect

import (
	"context"
	"slices"
	"strings"

	dto "github.com/prometheus/client_model/go"

	"github.com/musterhq/muster/internal/app/inspect/problem"
	"github.com/musterhq/muster/internal/registry/verdict"
)

// instanceStates maps the values of the label state to the conditions that they count.
var instanceStates = []struct {
	label      *dto.LabelPair
	conditions []verdict.Condition
}{
	{label("state", "failing"), []verdict.Condition{verdict.Failing, verdict.Concealed}},
	{label("state", "healthy"), []verdict.Condition{verdict.Passing, verdict.Warning}},
	{label("state", "silent"), []verdict.Condition{verdict.Unconfirmed}},
	{label("state", "withdrawn"), []verdict.Condition{verdict.Drained, verdict.Deploying}},
}

// namedMetrics returns the series whose labels hold names that the caller in ctx may read. It builds
// them directly, because a registry's checks would take most of a large scrape's time.
func (a *API) namedMetrics(ctx context.Context) []*dto.MetricFamily {
	v := a.node.View()
	permit, err := a.member.Permit(ctx, v)
	if err != nil {
		return nil
	}
	r := currentReader(v, permit, isRoot(ctx, v))
	state, _ := a.problemState(r, a.surveys.latest()) // the scrape has just begun a survey
	a.addQueues(state, r)
	found, services := problem.FindWithServices(state)

	problems := gauges("muster_problem", "1 for each current problem that the scraper may see.")
	for _, f := range found {
		subject := strings.TrimPrefix(f.ID, string(f.Kind)+"/")
		addGauge(problems, 1, label("kind", string(f.Kind)), label("severity", string(f.Severity)),
			label("subject", subject))
	}

	down := gauges("muster_service_down",
		"1 while a service that the scraper may read has a critical problem, and otherwise 0.")
	instances := gauges("muster_service_instances",
		"Instances of a service that the scraper may read, by state: healthy, silent, failing or withdrawn.")
	for _, s := range services {
		namespace, service, team := label("namespace", s.NS), label("service", s.Name), label("team", s.Team)
		value := 0
		if s.Down {
			value = 1
		}
		addGauge(down, value, namespace, service, team)
		for _, state := range instanceStates {
			addGauge(instances, s.Count.Sum(state.conditions...), namespace, service, state.label, team)
		}
	}
	all := []*dto.MetricFamily{problems, down, instances}
	return slices.DeleteFunc(all, func(f *dto.MetricFamily) bool { return len(f.GetMetric()) == 0 })
}

func gauges(name, help string) *dto.MetricFamily {
	return &dto.MetricFamily{Name: &name, Help: &help, Type: dto.MetricType_GAUGE.Enum()}
}

func addGauge(f *dto.MetricFamily, value int, labels ...*dto.LabelPair) {
	f.Metric = append(f.Metric, &dto.Metric{Label: labels, Gauge: &dto.Gauge{Value: new(float64(value))}})
}

func label(name, value string) *dto.LabelPair {
	return &dto.LabelPair{Name: &name, Value: new(strings.ToValidUTF8(value, "?"))}
}
