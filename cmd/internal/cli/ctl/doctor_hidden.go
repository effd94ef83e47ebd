package ctl

import (
	"context"
	"net/http"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/problem"
)

// countHidden returns the number of critical problems that the metrics count and the list omits, or
// nil if it can read no member's metrics. Members up to 0.8.0 do not report that number.
func (v *invocation) countHidden(ctx context.Context, in *inspector, e *doctor.Exam, list inspect.Problems) *int {
	// The endpoint that supplied the list may be an agent or a proxy, with metrics of its own.
	sources := []string{v.g.endpoints[in.next]}
	for _, m := range e.Members {
		if m.Reads == node.Serving && m.Vitals != nil && m.Via == "" {
			sources = append(sources, m.ClientURLs...)
		}
	}

	for i, endpoint := range sources {
		base, transport := connect.HTTP(endpoint, in.tls, v.g.dialTimeout)
		scraped, _ := v.scrapeMetrics(ctx, &http.Client{Timeout: v.g.commandTimeout, Transport: transport}, base)
		all := scraped.criticalProblems()
		if fromMember := i > 0 && scraped != nil; len(all) == 0 && !fromMember {
			continue
		}

		hidden := all.Beyond(countCritical(list))
		if hidden > 0 {
			// A problem that began after the list was read is not hidden.
			if later, err := in.problems(ctx); err == nil {
				hidden = min(hidden, all.Beyond(countCritical(later)))
			}
		}
		return &hidden
	}
	return nil
}

func countCritical(list inspect.Problems) inspect.CriticalCounts {
	counts := inspect.CriticalCounts{}
	for _, p := range list.Problems {
		if p.Severity == problem.Critical {
			counts[p.Kind]++
		}
	}
	return counts
}

// criticalProblems returns the critical series of muster_problems, including those that are 0.
func (m metrics) criticalProblems() inspect.CriticalCounts {
	counts := inspect.CriticalCounts{}
	for _, series := range m["muster_problems"].GetMetric() {
		labels := map[string]string{}
		for _, l := range series.GetLabel() {
			labels[l.GetName()] = l.GetValue()
		}
		if problem.Severity(labels["severity"]) == problem.Critical {
			counts[problem.Kind(labels["kind"])] = int(series.GetGauge().GetValue())
		}
	}
	return counts
}
