package inspect

import (
	"context"
	"slices"
	"strings"

	dto "github.com/prometheus/client_model/go"

	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/registry/verdict"
)

// instanceStates maps the values of the label state to the conditions that they count.
var instanceStates = []struct {
	label      string
	conditions []verdict.Condition
}{
	{"failing", []verdict.Condition{verdict.Failing, verdict.Concealed}},
	{"healthy", []verdict.Condition{verdict.Passing, verdict.Warning}},
	{"silent", []verdict.Condition{verdict.Unconfirmed}},
	{"withdrawn", []verdict.Condition{verdict.Drained, verdict.Deploying}},
}

// namedMetrics returns the series whose labels hold names that the caller in ctx may read.
func (a *API) namedMetrics(ctx context.Context) []*dto.MetricFamily {
	v := a.node.View()
	permit, err := a.member.Permit(ctx, v)
	if err != nil {
		return nil
	}
	r := currentReader(v, permit, isRoot(ctx, v))
	state, _ := a.problemState(r, a.surveys.latest()) // the scrape has just begun a survey
	a.addRecipes(state, r)
	found, services := problem.FindWithServices(state)

	problems := ops.NewGauges("muster_problem", "1 for each current problem that the scraper may see.",
		"kind", "severity", "subject")
	for _, f := range found {
		subject := strings.TrimPrefix(f.ID, string(f.Kind)+"/")
		problems.Add(1, string(f.Kind), string(f.Severity),
			subject)
	}

	down := ops.NewGauges("muster_service_down",
		"1 while a service that the scraper may read has a critical problem, and otherwise 0.",
		"namespace", "service", "team")
	instances := ops.NewGauges("muster_service_instances",
		"Instances of a service that the scraper may read, by state: healthy, silent, failing or withdrawn.",
		"namespace", "service", "state", "team")
	mistyped := ops.NewGauges("muster_service_check_mistyped",
		"1 for each check that seems to be mistyped, of a service that the scraper may read.",
		"namespace", "service", "check")
	for _, s := range services {
		for _, check := range s.Mistyped {
			mistyped.Add(1, s.NS, s.Name, check)
		}
		value := 0
		if s.Down {
			value = 1
		}
		down.Add(value, s.NS, s.Name, s.Team)
		for _, state := range instanceStates {
			instances.Add(s.Count.Sum(state.conditions...), s.NS, s.Name, state.label, s.Team)
		}
	}
	all := []*dto.MetricFamily{problems.Family, down.Family, instances.Family, mistyped.Family}
	all = append(all, a.recipeMetrics(r)...)
	return slices.DeleteFunc(all, func(f *dto.MetricFamily) bool { return len(f.GetMetric()) == 0 })
}
