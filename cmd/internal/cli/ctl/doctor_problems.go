package ctl

import (
	"context"
	"errors"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/problem"
)

// inspectorFor returns an inspector that first asks the best of the examined members. It uses the
// open client's settings, so that the user is not asked for the password again.
func (v *invocation) inspectorFor(e *doctor.Exam) *inspector {
	security, _ := v.g.tlsConfig() // examine has checked it
	return &inspector{g: v.g, cfg: v.cfg, tls: security, next: bestEndpoint(e, v.g.endpoints, security != nil)}
}

func (v *invocation) fetchProblems(ctx context.Context, e *doctor.Exam) (inspect.Problems, error) {
	return v.inspectorFor(e).problems(ctx)
}

// problems returns all pages of a member's list of problems.
func (in *inspector) problems(ctx context.Context) (all inspect.Problems, err error) {
	query := url.Values{"limit": {strconv.Itoa(inspect.MaxLimit)}}
	for {
		var page inspect.Problems
		if err := in.get(ctx, "problems", query, &page); err != nil {
			return all, err
		}
		page.Problems = slices.Concat(all.Problems, page.Problems)
		all = page
		if page.Next <= query.Get("from") {
			return all, nil
		}
		query.Set("from", page.Next)
	}
}

// bestEndpoint returns the index of the endpoint to ask first: that of a member which serves or,
// failing that, which has a leader or has answered at all.
func bestEndpoint(e *doctor.Exam, endpoints []string, secure bool) (best int) {
	bestRank := 0
	for i, endpoint := range slices.Backward(endpoints) {
		for _, m := range e.Members {
			if m.Status == nil || m.Via != endpoint && !slices.Contains(m.ClientURLs, withScheme(endpoint, secure)) {
				continue
			}
			rank := 1
			if m.Reads == node.Serving && !m.IsLearner {
				rank = 3
			} else if m.Status.GetLeader() != 0 {
				rank = 2
			}
			if rank >= bestRank {
				best, bestRank = i, rank
			}
		}
	}
	return best
}

// addProblems adds the result of fetchProblems, except for the problems that are findings already.
func (d *diagnosis) addProblems(list inspect.Problems, err error) {
	const unchecked = "Services, hosts and queues were not checked: "
	switch {
	case errors.Is(err, errNoRoute):
		d.gaps = append(d.gaps, unchecked+"the server is etcd.")
		return
	case err != nil:
		if !d.lacksMemory && isMemoryRefusal(message(err)) {
			d.addTrouble(doctor.MemoryFull("the queried member"))
		}
		d.gaps = append(d.gaps, unchecked+message(err))
		return
	}
	// A member finds the same troubles of the cluster as this command, but may name them differently.
	// Its view therefore matters only if this command found none.
	troubled := slices.ContainsFunc(d.Findings, func(f finding) bool { return f.id == "" })
	d.Problems, d.ProblemsStale, d.complete = []problem.Problem{}, list.Stale, !list.Stale
	for _, p := range list.Problems {
		if (!troubled || !concernsCluster(p)) && !slices.ContainsFunc(d.Findings, func(f finding) bool { return f.id == p.ID }) {
			d.Problems = append(d.Problems, p)
		}
	}
	for _, a := range list.Advice {
		d.Advice = append(d.Advice, finding{Problem: a.Problem.Text, Remedy: a.Remedy.Text})
	}
	if list.Stale {
		d.gaps = append(d.gaps, "Services, hosts and queues were checked against the last known state of a member without a quorum.")
	}
	d.HiddenCritical = list.HiddenCritical
	if list.Restricted {
		d.notes = append(d.notes,
			"Only the services, hosts, queues, links and quotas that your roles may read were checked.")
	}
	for _, note := range list.Missing {
		explained := troubled && note.Args["member"] != ""
		if !explained && !slices.Contains(d.gaps, note.Text) {
			d.gaps, d.complete = append(d.gaps, note.Text), d.complete && note.Kind != "missing.registry"
		}
	}
	if list.Summary.Kind == "cluster.unchecked" && len(list.Missing) == 0 {
		d.gaps = append(d.gaps, "The members' own health reports did not arrive in time.")
	}
}

func concernsCluster(p problem.Problem) bool {
	onlyMembersKnow := slices.Contains(
		[]string{"problem.services_silent", "trouble.history_unwritable", "trouble.checkpoint_failing"}, p.Problem.Kind)
	return (p.Kind == problem.Cluster && !onlyMembersKnow) || p.ID == problem.StoreQuotaID
}

// unprinted returns the problems that are not printed as warnings about quotas.
func (d diagnosis) unprinted() []problem.Problem {
	warned := map[string]bool{}
	for _, n := range d.Quotas {
		if n.warning != nil {
			warned[n.warning.id] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(d.Problems), func(p problem.Problem) bool { return warned[p.ID] })
}

// otherProblems returns the number of problems that are not findings.
func (d diagnosis) otherProblems() int {
	n := len(d.unprinted())
	for _, q := range d.Quotas {
		if q.warning != nil {
			n++
		}
	}
	return n
}

// maxProblemsPrinted is the maximum number of problems in the doctor command's plain output.
const maxProblemsPrinted = 50

func printProblems(t *text, problems []problem.Problem) {
	for _, p := range problems[:min(len(problems), maxProblemsPrinted)] {
		severity, since := "Warning", "since"
		if p.Severity == problem.Critical {
			severity = "Critical"
		}
		if p.AtLeast {
			since = "at least since"
		}
		t.printf("%s\n  %s, %s %s. %s\n  %s\n",
			p.Problem.Text, severity, since, p.Since.Format(time.RFC3339), t.sentence(p.Cause), p.Remedy.Text)
	}
	if more := len(problems) - maxProblemsPrinted; more > 0 {
		t.printf("Problems that are not shown: %d. Use -w json to list all.\n", more)
	}
}
