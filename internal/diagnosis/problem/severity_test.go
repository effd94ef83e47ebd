package problem

import (
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// byName returns the facts by their names in testdata/severity.md.
func (f *facts) byName() map[string]*bool {
	return map[string]*bool{
		"failed over": &f.failedOver, "healthy": &f.healthy, "impaired": &f.impaired, "enough": &f.enough,
		"tag lost": &f.tagLost, "minimum": &f.minimum, "routine": &f.routine, "outage": &f.outage,
		"silent": &f.silent, "drained": &f.drained,
	}
}

// specifiedTable returns the cells of the table in testdata/severity.md that has the given header.
func specifiedTable(t *testing.T, header string) (rows [][]string) {
	page, err := os.ReadFile("testdata/severity.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(page), header+"\n|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	for line := range strings.SplitSeq(table, "\n") {
		row := strings.Split(strings.Trim(line, "| "), " | ")
		if len(row) != 2 {
			t.Fatalf("the table %q has the malformed row %q", header, line)
		}
		rows = append(rows, row)
	}
	return rows
}

func TestSeverityFollowsItsTable(t *testing.T) {
	var f facts
	fields := f.byName()
	names := slices.Sorted(maps.Keys(fields))
	var defined []string
	for _, row := range specifiedTable(t, "| Fact | Meaning |") {
		defined = append(defined, row[0])
	}
	slices.Sort(defined)
	if !slices.Equal(defined, names) || len(names) != reflect.TypeFor[facts]().NumField() {
		t.Fatalf("the table defines %q, the test knows %q, and the facts are %+v", defined, names, f)
	}

	rows := specifiedTable(t, "| Facts | Severity |")
	applies := func(row []string) bool {
		return row[0] == "otherwise" || !slices.ContainsFunc(strings.Split(row[0], ", "), func(term string) bool {
			name, negated := strings.CutPrefix(term, "not ")
			if fields[name] == nil {
				t.Fatalf("the row %q has an unknown fact", row)
			}
			return *fields[name] == negated
		})
	}
	severities := map[string]Severity{"no problem": none, "warning": Warning, "**critical**": Critical}
	used := map[int]bool{}
	for bits := range 1 << len(names) {
		for i, name := range names {
			*fields[name] = bits>>i&1 == 1
		}
		i := slices.IndexFunc(rows, applies)
		if i < 0 {
			t.Fatalf("no row applies to %+v", f)
		}
		if want, ok := severities[rows[i][1]]; !ok || f.severity() != want {
			t.Fatalf("got %q for %+v, but the table has %q", f.severity(), f, rows[i])
		}
		used[i] = true

		without := f
		without.minimum, without.enough = false, false
		if without.severity() == Critical && f.severity() != Critical {
			t.Fatalf("the minimum lowers a critical problem for %+v", f)
		}
	}
	if len(used) != len(rows) {
		t.Errorf("only the rows %v ever apply", slices.Sorted(maps.Keys(used)))
	}
}
