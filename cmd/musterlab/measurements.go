package main

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/musterhq/muster/cmd/internal/bench"
)

// A metric is a quantity that is measured on both Muster and the server that it is compared with.
type metric struct {
	name, what, unit string
	// target is the highest acceptable ratio of Muster's value to etcd's, or 0 if there is no
	// limit.
	target float64
}

// measurements holds the values of all rounds and the order in which metrics were first recorded.
type measurements map[metric]*figures

type figures struct {
	order  int
	values map[string][]float64 // by kind of server
}

func (f measurements) add(m metric, kind string, v float64) {
	if f[m] == nil {
		f[m] = &figures{order: len(f), values: map[string][]float64{}}
	}
	f[m].values[kind] = append(f[m].values[kind], v)
}

// median returns the median of v, which must not be empty.
func median(v []float64) float64 {
	v = slices.Sorted(slices.Values(v))
	if n := len(v); n%2 == 0 {
		return (v[n/2-1] + v[n/2]) / 2
	}
	return v[len(v)/2]
}

// A row is one line of the comparison table.
type row struct {
	Load    string  `json:"load"`
	Figure  string  `json:"figure"`
	Unit    string  `json:"unit"`
	Other   float64 `json:"etcd"`
	Muster  float64 `json:"muster"`
	Ratio   float64 `json:"ratio"`
	Target  float64 `json:"target,omitempty"`
	Verdict string  `json:"verdict,omitempty"` // "ok" or "MISSED", if there is a target
}

// rows returns a row for each metric that was measured on both Muster and the other server.
func (f measurements) rows(other string) []row {
	var rows []row
	metrics := make([]metric, len(f))
	for m, fig := range f {
		metrics[fig.order] = m
	}
	for _, m := range metrics {
		v := f[m].values
		if len(v[other]) == 0 || len(v[kindMuster]) == 0 {
			continue
		}
		r := row{Load: m.name, Figure: m.what, Unit: m.unit, Other: median(v[other]), Muster: median(v[kindMuster]), Target: m.target}
		if r.Other > 0 {
			r.Ratio = r.Muster / r.Other
		}
		if m.target > 0 {
			r.Verdict = verdict(r.Ratio <= m.target)
		}
		rows = append(rows, r)
	}
	return rows
}

// A share compares the load generator's CPU time with each server's CPU time, for one workload. The
// values are fractions of the server's time.
type share struct {
	Load           string  `json:"load"`
	Etcd           float64 `json:"of_etcds"`
	Muster         float64 `json:"of_musters"`
	ClearlyCheaper bool    `json:"clearly_cheaper"`
}

// shares compares the generator's CPU time with each server's CPU time, for every load.
func shares(rows []row) []share {
	var all []share
	server := map[string]row{}
	for _, r := range rows {
		switch {
		case strings.HasPrefix(r.Figure, "server CPU"):
			server[r.Load] = r
		case r.Figure == generatorCPU:
			s, ok := server[r.Load]
			if !ok || s.Other <= 0 || s.Muster <= 0 {
				continue
			}
			one := share{Load: r.Load, Etcd: r.Other / s.Other, Muster: r.Muster / s.Muster}
			one.ClearlyCheaper = max(one.Etcd, one.Muster) <= bench.CheapEnough
			all = append(all, one)
		}
	}
	return all
}

// write prints the comparison table, and the load generator's CPU time relative to each server's.
func (f measurements) write(w io.Writer, format, other string, environment []string) error {
	rows := f.rows(other)
	if format == "json" {
		return json.NewEncoder(w).Encode(struct {
			Environment []string `json:"environment"`
			Rows        []row    `json:"rows"`
			Generator   []share  `json:"generator"`
		}{environment, rows, shares(rows)})
	}
	var b strings.Builder
	for _, line := range environment {
		fmt.Fprintln(&b, line)
	}
	fmt.Fprintln(&b)
	t := newTable(&b, format, "load", "figure", other, "muster", "muster/"+other, "target", "")
	for _, r := range rows {
		target := ""
		if r.Target > 0 {
			target = fmt.Sprintf("≤ %.2f", r.Target)
		}
		t.row(r.Load, r.Figure+", "+r.Unit, figure(r.Other), figure(r.Muster), fmt.Sprintf("%.3f", r.Ratio), target, r.Verdict)
	}
	t.end()
	if all := shares(rows); len(all) > 0 {
		fmt.Fprintln(&b)
		t = newTable(&b, format, "load", "generator / "+other, "generator / muster", "")
		for _, s := range all {
			note := "the generator uses much less CPU than either server"
			if !s.ClearlyCheaper {
				note = "the generator's CPU use is high, so it may be the bottleneck"
			}
			t.row(s.Load, fmt.Sprintf("%.2f", s.Etcd), fmt.Sprintf("%.2f", s.Muster), note)
		}
		t.end()
	}
	_, err := io.WriteString(w, b.String())
	return err
}

func verdict(ok bool) string {
	if ok {
		return "ok"
	}
	return "MISSED"
}

// figure formats v with at least three significant digits.
func figure(v float64) string {
	switch {
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	case v >= 10:
		return fmt.Sprintf("%.1f", v)
	default:
		return fmt.Sprintf("%.3g", v)
	}
}

// A table prints aligned columns or Markdown.
type table struct {
	b        *strings.Builder
	tabs     *tabwriter.Writer
	markdown bool
}

func newTable(b *strings.Builder, format string, heads ...string) *table {
	t := &table{b: b, markdown: format == "markdown", tabs: tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)}
	t.row(heads...)
	if t.markdown {
		fmt.Fprintln(b, "|"+strings.Repeat("---|", len(heads)))
	}
	return t
}

func (t *table) row(cells ...string) {
	if t.markdown {
		fmt.Fprintln(t.b, "| "+strings.Join(cells, " | ")+" |")
		return
	}
	fmt.Fprintln(t.tabs, strings.Join(cells, "\t"))
}

// end flushes the table. Writing to a strings.Builder cannot fail.
func (t *table) end() { _ = t.tabs.Flush() }
