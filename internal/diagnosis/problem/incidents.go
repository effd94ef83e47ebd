package problem

import (
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// maxFailures is the most instances of one service that have their own incidents at a time.
const maxFailures = 10

// Incidents describes a problem for the history. A degraded service yields one problem for each
// impaired instance, because each has its own time and cause.
func (f Finding) Incidents() []Problem {
	p := f.DescribeInFull()
	if f.divide != nil {
		if parts := f.divide(p); len(parts) > 0 {
			return parts
		}
	}
	return []Problem{p}
}

// CauseID identifies the cause of a service's problem, apart from the failing check and its
// output. It is empty for other problems, whose IDs name their causes.
func (p Problem) CauseID() string {
	if p.Service == "" {
		return ""
	}
	kind := strings.TrimSuffix(p.Cause.Kind, "_output")
	return fmt.Sprintf("%s %s %s %s", kind, p.instance, p.Node, p.Nodes[:min(1, len(p.Nodes))])
}

// worstCheck returns the first of the checks that give an instance its health status, or "".
func worstCheck(h *registry.Health) (first string) {
	for id, status := range h.Checks {
		if status == h.Status && (first == "" || id < first) {
			first = id
		}
	}
	return first
}

// addDegraded adds the problem of a service that still has a healthy instance.
func (e *evaluation) addDegraded(name string, c *census, severity Severity, describe func() Problem) {
	f := newFinding(ServiceDegraded, severity, name, describe)
	f.divide = func(whole Problem) []Problem { return e.divideByInstance(whole, c) }
	e.found = append(e.found, f)
}

// An impairment is an instance that fails, warns or is stuck starting.
type impairment struct {
	*catalog.InstanceView
	cond  condition
	began Start
}

// impairments returns those of a service in the order in which they began, unknown times last.
func (e *evaluation) impairments(c *census) (list []impairment) {
	add := func(cond condition, instances []*catalog.InstanceView) {
		for _, i := range instances {
			list = append(list, impairment{i, cond, e.began(i, cond)})
		}
	}
	add(failing, c.in(failing))
	add(changing, e.stuckStarting(c))
	add(warning, c.in(warning))

	slices.SortStableFunc(list, func(a, b impairment) int {
		if a.began.Since.IsZero() || b.began.Since.IsZero() {
			return b.began.Since.Compare(a.began.Since)
		}
		return a.began.Since.Compare(b.began.Since)
	})
	return list
}

// divideByInstance returns a copy of a problem for each of the first impaired instances. The first
// copy also affects the hosts of the others.
func (e *evaluation) divideByInstance(whole Problem, c *census) (parts []Problem) {
	for _, i := range e.impairments(c) {
		if len(parts) == maxFailures {
			parts[0].AffectedNodes = append(parts[0].AffectedNodes, i.Instance.Node)
			continue
		}

		p := whole
		addInstanceCause(&p, c, i.cond, i.InstanceView)
		p.ID, p.Start, p.AffectedNodes = whole.ID+"/"+i.Instance.ID, i.began, nil
		parts = append(parts, p)
	}
	return parts
}
