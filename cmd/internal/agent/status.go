package agent

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
)

// partStatus is a part's entry in `muster agent status`.
type partStatus struct {
	Name    string `json:"name"`
	Summary string `json:"summary"`
	// Problems lists conditions that need an operator's attention, one line each. The metric
	// muster_agent_problems counts them.
	Problems []string `json:"problems,omitempty"`
	// Unready, if set, is the reason why the part fails /readyz and `status --ready`.
	Unready string `json:"unready,omitempty"`
	// Details is shown only in the JSON output.
	Details any `json:"details,omitempty"`

	// causes holds the cause of each problem that is not the agent's own.
	causes map[string]cause
	// summarize, if set, computes Summary. It is for summaries that are too costly for the host
	// record's periodic survey, which needs only the problems.
	summarize func() string
}

// A cause says where a problem comes from. It decides whether the host record lists the problem.
type cause uint8

const (
	// causeAgent marks a problem that keeps this agent from doing its work.
	causeAgent cause = iota
	// causeConnection marks a problem that is normal during a start or an outage. It is the agent's
	// own only if it lasts while the cluster responds.
	causeConnection
	// causeOther marks the state of a service, an operator's decision, or a problem of the cluster
	// that all agents see.
	causeOther
)

// attribute sets the cause of the problems from s.Problems[first] on.
func (s *partStatus) attribute(first int, c cause) {
	for _, problem := range s.Problems[first:] {
		if s.causes == nil {
			s.causes = map[string]cause{}
		}
		s.causes[problem] = c
	}
}

// addProblemFrom is like addProblem, for a problem that has the given cause.
func (s *partStatus) addProblemFrom(c cause, unready bool, format string, args ...any) {
	s.addProblem(unready, format, args...)
	s.attribute(len(s.Problems)-1, c)
}

// addProblem adds a problem. If unready is true, the problem also makes the agent unready.
func (s *partStatus) addProblem(unready bool, format string, args ...any) {
	problem := fmt.Sprintf(format, args...)
	s.Problems = append(s.Problems, problem)
	if unready && s.Unready == "" {
		s.Unready = problem
	}
}

// report adds an entry to `muster agent status`. The function status must be safe for concurrent
// use. A status without a name is left out.
func (a *agent) report(status func() partStatus) { a.reporters = append(a.reporters, status) }

// partStatuses returns the current status of each part of the agent. Any goroutine may call it once
// the parts have started.
func (a *agent) partStatuses() (parts []partStatus) {
	for _, report := range a.reporters {
		s := report()
		if s.summarize != nil {
			s.Summary = s.summarize()
		}
		if s.Name != "" {
			parts = append(parts, s)
		}
	}
	if failed := a.reloaded.Load(); failed != nil {
		parts = append(parts, *failed)
	}
	a.reportDamagedFiles(parts)
	return parts
}

// checkReady returns the reason why the agent cannot serve its host, or nil. The error names the
// failing part but gives no details, because anyone can read /readyz without credentials.
func (a *agent) checkReady(parts []partStatus) error {
	if err := a.cache.usable(); err != nil {
		return err
	}
	for _, p := range parts {
		if p.Unready != "" {
			return fmt.Errorf("%s is not ready: see 'muster agent status' or the log", p.Name)
		}
	}
	return nil
}

var (
	problemsDesc = prometheus.NewDesc("muster_agent_problems", "Number of problems that 'muster agent status' lists for each component of the agent.", []string{"part"}, nil)
	readyDesc    = prometheus.NewDesc("muster_agent_ready", "1 while /readyz succeeds, otherwise 0.", nil, nil)
)

// statusCollector derives metrics from the agent's status, so that the metrics and the status
// cannot disagree.
type statusCollector struct{ agent *agent }

func (statusCollector) Describe(descs chan<- *prometheus.Desc) {
	descs <- problemsDesc
	descs <- readyDesc
}

func (c statusCollector) Collect(metrics chan<- prometheus.Metric) {
	parts := c.agent.partStatuses()
	counts := map[string]int{reloadPart: 0}
	for _, p := range parts {
		counts[p.Name] += len(p.Problems)
	}
	for name, n := range counts {
		metrics <- prometheus.MustNewConstMetric(problemsDesc, prometheus.GaugeValue, float64(n), name)
	}
	ready := 0.0
	if c.agent.checkReady(parts) == nil {
		ready = 1
	}
	metrics <- prometheus.MustNewConstMetric(readyDesc, prometheus.GaugeValue, ready)
}
