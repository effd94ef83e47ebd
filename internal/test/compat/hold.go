package compat

import (
	"flag"
	"maps"
	"os"
	"path"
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

// The kinds of guarantee that each release records.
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

// Hold checks that every name recorded for earlier releases still exists with the same definition.
// The parameter "now" holds the current names and definitions. The parameter "implied" holds
// further names that count as existing. Those are never recorded, because they follow from the
// other names.
func Hold(t *testing.T, kind Kind, now, implied Offer) {
	t.Helper()
	if *record != "" {
		write(t, kind, now)
		return
	}
	known := readBreaks(t)
	for _, release := range Releases(t) {
		recorded := read(t, filepath.Join(Folder(t), release, kind.Name+".txt"))
		for _, name := range slices.Sorted(maps.Keys(recorded)) {
			current, exists := now[name]
			if also, ok := implied[name]; !exists && ok {
				current, exists = also, true
			}
			line := release + " " + kind.Name + " " + name
			_, listed := known[line]
			switch {
			case exists && current == recorded[name]:
				if listed {
					t.Errorf("breaks.txt lists %q, which is unchanged: remove that line", line)
				}
			case listed:
			case !exists:
				t.Errorf("%s existed in release %s and was removed: %s.\n\tRestore it; it may be marked as deprecated.", name, release, kind.Breaks)
			default:
				t.Errorf("%s has changed since release %s: %s.\n\twas: %s\n\tis:  %s\n\tRestore the old definition and use a new name for the new one.",
					name, release, kind.Breaks, recorded[name], current)
			}
		}
	}
}

// Releases returns the names of the recorded releases.
func Releases(t *testing.T) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(Folder(t), "*", Go.Name+".txt"))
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

// separator separates a name from its definition in a record file.
const separator = " = "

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

func read(t *testing.T, path string) Offer {
	t.Helper()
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

// readBreaks returns the deliberate incompatible changes and their reasons. It checks that the
// upgrade guide mentions each change. A change is exempt from that check if its reason begins with
// "same: ", which means that the new definition is equivalent to the old one.
func readBreaks(t *testing.T) Offer {
	t.Helper()
	known := read(t, filepath.Join(Folder(t), "breaks.txt"))
	page, err := os.ReadFile(filepath.Join(Folder(t), "../../../docs/operate/upgrade.md"))
	if err != nil {
		t.Fatal(err)
	}
	for line, reason := range known {
		if strings.HasPrefix(reason, "same: ") {
			continue
		}
		_, name, _ := strings.Cut(line, " ")
		kind, name, _ := strings.Cut(name, " ")
		if kind == Go.Name {
			name = strings.NewReplacer("(*", "", ")", "").Replace(path.Base(name))
		}
		name = name[strings.LastIndexByte(name, ' ')+1:]
		if !strings.Contains(string(page), "`"+name+"`") {
			t.Errorf("breaks.txt lists %q, and docs/operate/upgrade.md does not mention `%s`", line, name)
		}
	}
	return known
}

// Names returns the names that begin with prefix and were recorded for any release. It removes the
// prefix from each.
func Names(t *testing.T, kind Kind, prefix string) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	for _, release := range Releases(t) {
		for name := range read(t, filepath.Join(Folder(t), release, kind.Name+".txt")) {
			if rest, ok := strings.CutPrefix(name, prefix); ok {
				names[rest] = true
			}
		}
	}
	return names
}
