//go:build linux

package platform

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// machineTroubles are the problems of the machine that runs the test. The test cannot predict them.
var machineTroubles = []string{"slow_disk", "full_disk", "clock_ahead", "clock_behind"}

type wirePhrase struct{ Kind, Text string }

// wireProblem is an entry in the response of /v1/inspect/problems.
type wireProblem struct {
	Kind, Severity            string
	Since                     time.Time
	Problem, Cause, Remedy    wirePhrase
	Service, Node, Member, DC string
	Services                  []string
	Prefix                    []byte
}

func (p wireProblem) trouble() string { return strings.TrimPrefix(p.Problem.Kind, "trouble.") }

// reduce returns the parts of the entry that the test predicts.
func (p wireProblem) reduce() problem {
	subject := []string{p.Service, p.DC, string(p.Prefix)}
	switch p.Kind {
	case "cluster":
		// A frozen member is silent while its connections are open, and down once they have closed.
		subject = []string{strings.Replace(p.trouble(), "silent", "down", 1), p.Member}
	case "host_lost":
		subject = append([]string{p.Node}, slices.Sorted(slices.Values(p.Services))...)
	case "certificate":
		// The phrase is the same for one host and for several.
		subject = []string{strings.Replace(strings.TrimPrefix(p.Problem.Kind, "problem."), "hosts_", "host_", 1)}
	case "agent_stuck":
		subject = []string{p.Node}
	}
	return problem{p.Severity, p.Kind, strings.Join(strings.Fields(strings.Join(subject, " ")), " ")}
}

// A hostEntry is an entry in the response of /v1/inspect/hosts.
type hostEntry struct {
	State, Address string
	Recorded       bool
	mayLackRecord  bool // set only in an expected entry
}

// askDiagnosis compares the problems, metrics and hosts of every running member with the expected
// state.
func (w *world) askDiagnosis() error {
	problems, hosts := w.expectedProblems(), w.expectedHosts()
	return w.onEachMember(func(m *member) error { return errors.Join(w.compareProblems(m, problems), w.compareHosts(m, hosts)) })
}

func (w *world) onEachMember(ask func(*member) error) error {
	errs := make([]error, len(w.local.members))
	var asking sync.WaitGroup
	for i, m := range w.local.members {
		if m.up.Load() {
			asking.Go(func() {
				if err := ask(m); err != nil {
					errs[i] = fmt.Errorf("\n  on %s: %w", m.name, err)
				}
			})
		}
	}
	asking.Wait()
	return errors.Join(errs...)
}

func (w *world) inspect(m *member, route string, into any) error {
	r, err := call(w.ctx, w.local.root, http.MethodGet, m.url+"/v1/inspect/"+route, "")
	if err != nil {
		return fmt.Errorf("%s: %w", route, err)
	}
	return json.Unmarshal(r.body, into)
}

func (w *world) compareProblems(m *member, want problemSet) error {
	var list struct {
		Summary  wirePhrase
		Count    int
		Problems []wireProblem
	}
	if err := w.inspect(m, "problems", &list); err != nil {
		return err
	}
	var errs []error
	listed, counts := map[problem]bool{}, map[problem]int{}
	for _, entry := range list.Problems {
		counts[problem{severity: entry.Severity, kind: entry.Kind}]++
		p := entry.reduce()
		if loose := (problem{anySeverity, p.kind, p.subject}); want[loose] != 0 {
			p = loose
		}
		switch {
		case slices.Contains(machineTroubles, entry.trouble()):
		case want[p] == 0 || listed[p]:
			errs = append(errs, fmt.Errorf("extra problem %q: %s %s", p, entry.Problem.Text, entry.Cause.Text))
		case entry.Since.Before(w.began) || entry.Since.After(time.Now()) || entry.Cause.Text == "" || entry.Remedy.Text == "":
			errs = append(errs, fmt.Errorf("problem %q lacks a plausible start, a cause or a remedy: %+v", p, entry))
		}
		listed[p] = true
	}
	for p, n := range want {
		if n == required && !listed[p] {
			errs = append(errs, fmt.Errorf("missing problem %q", p))
		}
	}
	if well := strings.HasPrefix(list.Summary.Kind, "cluster.well"); list.Count != len(list.Problems) || well != (list.Count == 0) {
		errs = append(errs, fmt.Errorf("got %d problems, the count %d and the summary %q", len(list.Problems), list.Count, list.Summary.Text))
	}
	if len(errs) > 0 {
		return errors.Join(errs...)
	}
	return w.compareMetric(m, counts)
}

var problemsSeries = regexp.MustCompile(`(?m)^muster_problems\{kind="(\w+)",severity="(\w+)"\} (\d+)$`)

// compareMetric compares muster_problems with the counts of a list that is known to be correct.
func (w *world) compareMetric(m *member, want map[problem]int) error {
	r, err := call(w.ctx, w.local.root, http.MethodGet, m.url+"/metrics", "")
	if err != nil {
		return err
	}
	series, got := problemsSeries.FindAllStringSubmatch(string(r.body), -1), map[problem]int{}
	for _, s := range series {
		if n, _ := strconv.Atoi(s[3]); n > 0 { // the pattern admits only digits
			got[problem{severity: s[2], kind: s[1]}] = n
		}
	}
	if len(series) == 0 || !maps.Equal(got, want) {
		return fmt.Errorf("muster_problems has %d series that count %v, want %v", len(series), got, want)
	}
	return nil
}

func (w *world) compareHosts(m *member, want map[string]hostEntry) error {
	var list struct {
		Hosts []struct {
			Name string
			hostEntry
		}
	}
	if err := w.inspect(m, "hosts", &list); err != nil {
		return err
	}
	got := map[string]hostEntry{}
	for _, h := range list.Hosts {
		got[h.Name] = h.hostEntry
	}
	matches := func(got, want hostEntry) bool {
		return got.State == want.State && got.Address == want.Address && (got.Recorded == want.Recorded || want.mayLackRecord)
	}
	if !maps.EqualFunc(got, want, matches) {
		return fmt.Errorf("got the hosts %v, want %v", got, want)
	}
	return nil
}
