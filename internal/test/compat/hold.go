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

var record = flag.String("record", "", "write down what this program offers as what the release with this `name` promises")

// Recording is the name of the release that is being recorded, empty in other tests.
func Recording() string { return *record }

// Kind is one kind of promise.
type Kind struct {
	Name   string // that of its file, without .txt
	Breaks string // whom a loss breaks
}

// The kinds that there are.
var (
	Go       = Kind{"go", "Go programs that use it no longer compile, or do something else"}
	Commands = Kind{"commands", "scripts and service units that say it fail, or do something else"}
	Config   = Kind{"config", "processes that have it in their configuration don't start, or do something else"}
	HTTP     = Kind{"http", "programs that ask for it over HTTP fail, or miss what they read"}
	Metrics  = Kind{"metrics", "dashboards and alerts that ask for it stay empty"}
)

// Offer is what a program offers: the name of each thing, and what it means.
type Offer map[string]string

// Hold compares what is offered now with the records of all releases. What is implied is offered as well, and isn't
// recorded as it follows from the rest.
func Hold(t *testing.T, kind Kind, now, implied Offer) {
	t.Helper()
	if *record != "" {
		write(t, kind, now)
		return
	}
	known := breaks(t)
	for _, release := range Releases(t) {
		then := read(t, filepath.Join(Folder(t), release, kind.Name+".txt"))
		for _, name := range slices.Sorted(maps.Keys(then)) {
			is, there := now[name]
			if also, ok := implied[name]; !there && ok {
				is, there = also, true
			}
			line := release + " " + kind.Name + " " + name
			_, listed := known[line]
			switch {
			case there && is == then[name]:
				if listed {
					t.Errorf("breaks.txt lists %q, which is as it was: remove that line", line)
				}
			case listed:
			case !there:
				t.Errorf("%s is gone, which release %s had: %s.\n\tGive it back; it may be deprecated beside what takes its place.", name, release, kind.Breaks)
			default:
				t.Errorf("%s is no longer what it was in release %s: %s.\n\twas: %s\n\tis:  %s\n\tGive the old meaning back, and the new one a name of its own.",
					name, release, kind.Breaks, then[name], is)
			}
		}
	}
}

// Releases are the names of those that there are records of.
func Releases(t *testing.T) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(Folder(t), "*", Go.Name+".txt"))
	if err != nil || len(found) == 0 {
		t.Fatalf("there are no records of releases: %v", err)
	}
	for i, path := range found {
		found[i] = filepath.Base(filepath.Dir(path))
	}
	return found
}

// Folder is this package's, whichever package is tested.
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
	t.Fatal("there is no go.mod above the test")
	return ""
}

// means stands between a thing's name and its meaning.
const means = " = "

func write(t *testing.T, kind Kind, now Offer) {
	t.Helper()
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(now)) {
		if strings.Contains(name, means) || strings.Contains(name+now[name], "\n") {
			t.Fatalf("%q can't be recorded", name)
		}
		b.WriteString(name + means + now[name] + "\n")
	}
	dir := filepath.Join(Folder(t), *record)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, kind.Name+".txt"), []byte(b.String()), 0o644); err != nil { //nolint:gosec // for everybody to read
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
		name, meaning, ok := strings.Cut(strings.TrimSuffix(line, "\n"), means)
		if !ok {
			t.Fatalf("%s: %q lacks %q", path, line, means)
		}
		offer[name] = meaning
	}
	return offer
}

// breaks are the changes that were decided, each with its reason. Users find them in the page on upgrades, but for those whose
// reason begins with "same: ": other words for what it was.
func breaks(t *testing.T) Offer {
	t.Helper()
	known := read(t, filepath.Join(Folder(t), "breaks.txt"))
	page, err := os.ReadFile(filepath.Join(Folder(t), "../../../docs/operate/upgrade.md"))
	if err != nil {
		t.Fatal(err)
	}
	for line, why := range known {
		if strings.HasPrefix(why, "same: ") {
			continue
		}
		_, name, _ := strings.Cut(line, " ")
		kind, name, _ := strings.Cut(name, " ")
		if kind == Go.Name {
			name = strings.NewReplacer("(*", "", ")", "").Replace(path.Base(name))
		}
		name = name[strings.LastIndexByte(name, ' ')+1:]
		if !strings.Contains(string(page), "`"+name+"`") {
			t.Errorf("breaks.txt lists %q, and docs/operate/upgrade.md doesn't tell users of `%s`", line, name)
		}
	}
	return known
}

// Names are those of all releases that begin so, without that beginning.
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
