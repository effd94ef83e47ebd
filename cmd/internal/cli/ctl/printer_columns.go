package ctl

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/columns"
)

// A listForm is a result that is printed as aligned columns in interactive use. Results inherited
// from etcdctl do not implement it.
type listForm interface {
	result
	aligned() columns.Table
}

// listed returns the result that a command prints for the list r: its columns in interactive use,
// and otherwise r itself. ifEmpty is the note for a list without rows. It must hold whatever filters
// and permissions have emptied the list.
func (v *invocation) listed(r listForm, ifEmpty string) result {
	if !v.results.interactive {
		return r
	}
	return alignedList{r, v, ifEmpty}
}

type alignedList struct {
	listForm
	v       *invocation
	ifEmpty string
}

func (l alignedList) simple(t *text) {
	table := l.aligned()
	if len(table.Rows) == 0 && l.ifEmpty != "" {
		l.v.notef("%s\n", l.ifEmpty)
	}
	t.columns(table)
}

func (t *text) columns(table columns.Table) {
	if t.err == nil {
		t.err = table.Write(t.w, columns.StyleOf(t.w))
	}
}

// kinds maps the headings of a list to the kinds of its columns. The default is columns.Name.
type kinds = map[string]columns.Kind

// tabulate returns the cells of -w table as columns.
func tabulate(f tableForm, k kinds) columns.Table {
	header, rows := f.table()
	return columns.Table{Headings: header, Kinds: k, Rows: rows}
}

// relativeTime returns a text such as "5m ago" or "in 30d", or "" if t is zero.
func relativeTime(t, now time.Time) string {
	if t.IsZero() {
		return ""
	}
	d, format := now.Sub(t), "%d%s ago"
	if d < 0 {
		d, format = d.Abs(), "in %d%s"
	}

	const day = 24 * time.Hour
	unit, suffix := time.Second, "s"
	switch {
	case d >= 2*day:
		unit, suffix = day, "d"
	case d >= 2*time.Hour:
		unit, suffix = time.Hour, "h"
	case d >= 2*time.Minute:
		unit, suffix = time.Minute, "m"
	}
	return fmt.Sprintf(format, int64(d.Round(unit)/unit), suffix)
}
