package compat

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var record = flag.String("record", "", "record the current interfaces as the release with this `name`")

// Recording returns the name of the release being recorded, or "" in a normal test run.
func Recording() string { return *record }

// A Kind is a category of compatibility guarantee.
type Kind struct {
	Name   string // name of the record file, without .txt
	Breaks string // describes how an incompatible change would affect users
}

// The kinds of guarantee that are recorded.
var (
	Go       = Kind{"go", "Go programs that use it no longer compile or behave differently"}
	Commands = Kind{"commands", "scripts and service units that use it fail or behave differently"}
	Config   = Kind{"config", "processes configured with it fail to start or behave differently"}
	HTTP     = Kind{"http", "HTTP clients that use it fail or miss data"}
	Metrics  = Kind{"metrics", "dashboards and alerts that query it get no data"}
	Python   = Kind{"python", "Python programs that use it fail or no longer type-check"}
	Node     = Kind{"node", "Node programs that use it fail or no longer type-check"}
)

// An Offer maps each name that a program provides to its definition.
type Offer map[string]string

// Hold checks that every name recorded for the previous release still exists with the same
// definition, unless breaks.txt lists it. The parameter "now" holds the current names and
// definitions. The parameter "implied" holds further names that count as existing. Those are never
// recorded, because they follow from the other names or the manual does not show them.
func Hold(t *testing.T, kind Kind, now, implied Offer) {
	t.Helper()
	if *record != "" {
		write(t, kind, now)
		return
	}

	current := Offer{}
	maps.Copy(current, implied)
	maps.Copy(current, now)
	for _, problem := range compare(kind, readPrevious(t, kind.Name), current, readPrevious(t, breaksFile)) {
		t.Error(problem)
	}
}

// compare returns a message for each break that is not listed, and for each listed one that is none.
func compare(kind Kind, recorded, current, breaks Offer) (problems []string) {
	const remedy = "Restore it. If users gain from the break, list it in breaks.txt and in the changelog."
	for _, name := range slices.Sorted(maps.Keys(recorded)) {
		definition, exists := current[name]
		_, listed := breaks[kind.Name+" "+name]
		switch {
		case listed:
		case !exists:
			problems = append(problems, fmt.Sprintf("%s was removed: %s.\n\t%s", name, kind.Breaks, remedy))
		case definition != recorded[name]:
			problems = append(problems, fmt.Sprintf("%s has changed: %s.\n\twas: %s\n\tis:  %s\n\t%s",
				name, kind.Breaks, recorded[name], definition, remedy))
		}
	}

	for _, line := range slices.Sorted(maps.Keys(breaks)) {
		name, ofKind := strings.CutPrefix(line, kind.Name+" ")
		was, existed := recorded[name]
		is, exists := current[name]
		if ofKind && (!existed || (exists && is == was)) {
			problems = append(problems, fmt.Sprintf("breaks.txt lists %q, which is no break: remove that line", line))
		}
	}
	return problems
}

// Previous returns the name of the previous release: the abbreviated commit in .ci/last-release.
func Previous(t *testing.T) string {
	t.Helper()
	commit, err := os.ReadFile(filepath.Join(Folder(t), "../../../.ci/last-release"))
	if err != nil {
		t.Fatal(err)
	}
	return string(commit[:7])
}

// Releases returns the names of all releases, each of which has samples of its files.
func Releases(t *testing.T) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(Folder(t), "*", "stored.txt"))
	if err != nil || len(found) == 0 {
		t.Fatalf("found no recorded releases: %v", err)
	}
	for i, path := range found {
		found[i] = filepath.Base(filepath.Dir(path))
	}
	return found
}

// Folder returns this package's directory, regardless of which package is being tested.
func Folder(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return filepath.Join(dir, "internal", "test", "compat")
		}
	}
	t.Fatal("found no go.mod in the test's directory or its parents")
	return ""
}

const (
	// separator separates a name from its definition in a record file.
	separator = " = "
	// breaksFile is the record file that lists the deliberate breaks.
	breaksFile = "breaks"
)

func write(t *testing.T, kind Kind, now Offer) {
	t.Helper()
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(now)) {
		if strings.Contains(name, separator) || strings.Contains(name+now[name], "\n") {
			t.Fatalf("%q can't be recorded", name)
		}
		b.WriteString(name + separator + now[name] + "\n")
	}
	dir := filepath.Join(Folder(t), *record)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, kind.Name+".txt"), []byte(b.String()), 0o644); err != nil { //nolint:gosec // the records are public
		t.Fatal(err)
	}
}

// readPrevious reads a file of the previous release's record. The name has no extension.
func readPrevious(t *testing.T, name string) Offer {
	t.Helper()
	path := filepath.Join(Folder(t), Previous(t), name+".txt")
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	offer := Offer{}
	for line := range strings.Lines(string(text)) {
		name, meaning, ok := strings.Cut(strings.TrimSuffix(line, "\n"), separator)
		if !ok {
			t.Fatalf("%s: %q lacks %q", path, line, separator)
		}
		offer[name] = meaning
	}
	return offer
}

// Names returns the previous release's names that begin with prefix, without that prefix.
func Names(t *testing.T, kind Kind, prefix string) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	for name := range readPrevious(t, kind.Name) {
		if rest, ok := strings.CutPrefix(name, prefix); ok {
			names[rest] = true
		}
	}
	return names
}
