package incidents

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

func (s score) String() string {
	text := fmt.Sprintf("%.2f (%.0f %%)", s.Lost, 100*s.Busiest)
	if s.Failing {
		text += ", still failing"
	}
	if s.Stalled {
		text += ", machine overloaded"
	}
	return text
}

// progress describes a finished run.
func (r *run) progress() string {
	if r.result == nil {
		return r.name() + ": no result; the test's log follows the tables"
	}
	text := fmt.Sprintf("%s: began %.1f s after a check, and its steps took %v", r.name(), r.phase().Seconds(), r.result.Steps.Round(time.Second))
	for _, client := range systems[r.system].clients {
		s := r.result.Scores[client]
		text += strings.TrimRight(fmt.Sprintf("\n    %-8s  %v  %s", client, s, s.Error), " ")
	}
	return text
}

// printTables prints a Markdown table of medians for each list of incidents.
func printTables(w io.Writer, plan []*run) {
	fmt.Fprintf(w, "\nSeconds' worth of requests lost in the first %.0f s, and the busiest instance's share in its busiest %v.\n", window.Seconds(), shareWindow)
	list := ""
	for _, in := range incidents {
		if !slices.ContainsFunc(plan, func(r *run) bool { return r.incident.name == in.name }) {
			continue
		}
		header, row := []string{headings[in.list]}, []string{in.title}
		for _, client := range []string{"DNS", "nginx", "balancer"} {
			for system := range strings.SplitSeq(*systemNames, ",") {
				if measures(system, in.list) && slices.Contains(systems[system].clients, client) {
					header, row = append(header, client+", "+system), append(row, cell(plan, in, system, client))
				}
			}
		}
		if in.list != list {
			list = in.list
			fmt.Fprintf(w, "\n| %s |\n|%s\n", strings.Join(header, " | "), strings.Repeat("---|", len(header)))
		}
		fmt.Fprintf(w, "| %s |\n", strings.Join(row, " | "))
	}
}

// cell returns a client's medians. It mentions losses that a median of zero would hide, and runs
// that stalled or have no result.
func cell(plan []*run, in incident, system, client string) string {
	var scores []score
	lossy, stalled := 0, 0
	for _, r := range plan {
		if r.incident.name == in.name && r.system == system && r.result != nil {
			s := r.result.Scores[client]
			scores = append(scores, s)
			if s.Lost > 0 {
				lossy++
			}
			if s.Stalled {
				stalled++
			}
		}
	}
	if len(scores) == 0 {
		return "not measured"
	}
	m := medianScore(scores)
	text := m.String()
	if m.Lost == 0 && lossy > 0 {
		text += fmt.Sprintf(", losses in %d of %d runs", lossy, len(scores))
	}
	if stalled > 0 {
		text += fmt.Sprintf(", machine overloaded in %d of %d runs", stalled, len(scores))
	}
	if len(scores) < *runs {
		text += fmt.Sprintf(", only %d of %d runs finished", len(scores), *runs)
	}
	return text
}
