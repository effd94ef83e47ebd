package fleet

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"text/tabwriter"
	"time"
)

// A figure is one result.
type figure struct {
	name  string
	value float64
	unit  string
	// The figure has a goal if limited is set. Its value must then not exceed limit.
	limited bool
	limit   float64
	// disturbed is set if a disturbance may have made the figure worse.
	disturbed bool
}

func plain(name string, value float64, unit string) figure {
	return figure{name: name, value: value, unit: unit}
}

func (g figure) atMost(limit float64) figure {
	g.limited, g.limit = true, limit
	return g
}

// during marks a figure that a disturbance of w would make worse.
func (g figure) during(w *window) figure {
	g.disturbed = w.disturbance() != ""
	return g
}

const missed = "MISSED"

func (g figure) verdict() string {
	switch {
	case g.limited && g.value <= g.limit:
		return "met"
	case g.disturbed:
		return "inconclusive"
	case g.limited:
		return missed
	}
	return ""
}

func (g figure) goal() string {
	switch {
	case !g.limited:
		return ""
	case g.limit == 0:
		return "0"
	}
	return strings.TrimSpace("≤ " + number(g.limit) + " " + g.unit)
}

// number formats x with three significant digits, or as an integer.
func number(x float64) string {
	if math.Abs(x) >= 100 || x == math.Trunc(x) {
		return strconv.FormatFloat(x, 'f', 0, 64)
	}
	return strconv.FormatFloat(x, 'g', 3, 64)
}

func millis(d time.Duration) float64 { return d.Seconds() * 1000 }

// A report prints results as they come, and their medians in tables at the end. It is safe
// for concurrent use.
type report struct {
	out   io.Writer
	began time.Time

	mu            sync.Mutex
	tables        []*table
	column, phase string
	failures      []string
}

type table struct {
	title         string
	columns, rows []string
	cells         map[[2]string][]figure // one figure for each run
}

// summary returns the middle figure of a cell, or the higher of the middle two. For what must never
// happen, it returns the worst.
func summary(runs []figure) figure {
	sorted := slices.SortedFunc(slices.Values(runs), func(a, b figure) int { return cmp.Compare(a.value, b.value) })
	if worst := sorted[len(runs)-1]; worst.limited && worst.limit == 0 {
		return worst
	}
	return sorted[len(runs)/2]
}

// value returns the median of a figure in a column of the current table.
func (r *report) value(name, column string) float64 {
	return summary(r.tables[len(r.tables)-1].cells[[2]string{name, column}]).value
}

func (r *report) note(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	elapsed := int(time.Since(r.began).Seconds())
	fmt.Fprintf(r.out, "%2d:%02d  %s\n", elapsed/60, elapsed%60, fmt.Sprintf(format, args...))
}

func (r *report) beginTable(title string) {
	r.tables = append(r.tables, &table{title: title, cells: map[[2]string][]figure{}})
	r.note("=== %s", title)
}

// run runs a phase, whose figures go into a column of the current table. It reports whether the
// phase succeeded.
func (r *report) run(ctx context.Context, column, phase string, do func() error) bool {
	if ctx.Err() != nil {
		return false
	}
	r.column, r.phase = column, phase
	r.note("--- %s: %s", column, phase)
	err := do()
	if err != nil {
		r.failures = append(r.failures, fmt.Sprintf("%s: %s: %v", column, phase, err))
		r.note("FAILED: %v", err)
	}
	return err == nil
}

// phaseSlug returns a part of a file name that identifies the current phase.
func (r *report) phaseSlug() string {
	return strings.NewReplacer(" ", "-", "/", "-", ",", "").Replace(r.column + " " + r.phase)
}

func (r *report) add(figures ...figure) {
	t := r.tables[len(r.tables)-1]
	for _, g := range figures {
		if !slices.Contains(t.columns, r.column) {
			t.columns = append(t.columns, r.column)
		}
		if !slices.Contains(t.rows, g.name) {
			t.rows = append(t.rows, g.name)
		}
		cell := [2]string{g.name, r.column}
		t.cells[cell] = append(t.cells[cell], g)
		goal := ""
		if g.limited {
			goal = "goal " + g.goal() + ": "
		}
		r.note("%s", strings.TrimRight(fmt.Sprintf("%-64s %9s %-6s %s%s", g.name, number(g.value), g.unit, goal, g.verdict()), " "))
	}
}

// describe prints the CPU time of a window, and any disturbance.
func (r *report) describe(w *window) {
	r.note("%v", w)
	if reason := w.disturbance(); reason != "" {
		r.note("INCONCLUSIVE for times: %s", reason)
	}
}

// summarize prints the tables and the failures.
func (r *report) summarize() {
	for _, t := range r.tables {
		if len(t.rows) == 0 {
			continue
		}
		fmt.Fprintf(r.out, "\n%s\n\n", t.title)
		w := tabwriter.NewWriter(r.out, 0, 0, 2, ' ', 0)
		fmt.Fprintf(w, "\t%s\tgoal\n", strings.Join(t.columns, "\t"))
		for _, row := range t.rows {
			line, goal := row, ""
			for _, column := range t.columns {
				line += "\t"
				runs, ok := t.cells[[2]string{row, column}]
				if !ok {
					continue
				}
				g := summary(runs)
				line += strings.TrimSpace(number(g.value) + " " + g.unit)
				if verdict := g.verdict(); verdict != "" {
					line += " (" + verdict + ")"
				}
				if g.limited {
					goal = g.goal()
				}
			}
			fmt.Fprintf(w, "%s\t%s\n", line, goal)
		}
		_ = w.Flush() // like the other output
	}
	for _, failure := range r.failures {
		fmt.Fprintf(r.out, "\nFAILED: %s\n", failure)
	}
}
