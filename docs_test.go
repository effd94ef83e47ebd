package muster_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Every path named in the contributor documentation must exist.
func TestPagesForContributorsNamePathsThatExist(t *testing.T) {
	path := regexp.MustCompile("`((?:core|sdk|recipes|discovery|dnsserver|registrar|cmd|internal|examples|docs)(?:/[a-z0-9_.-]+)+)`")
	named := 0
	for _, page := range []string{
		"ARCHITECTURE.md", "CONTRIBUTING.md",
		"docs/design/where.md", "docs/design/decisions.md", "docs/design/testing.md",
	} {
		for _, m := range path.FindAllStringSubmatch(read(t, page), -1) {
			named++
			if _, err := os.Stat(m[1]); err != nil {
				t.Errorf("%s names %s: %v", page, m[1], err)
			}
		}
	}
	if named < 50 {
		t.Errorf("found %d paths only: the search is broken", named)
	}
}

// The code map names a file without its directory if the path before it has the same directory.
func TestTheCodeMapNamesFilesThatExist(t *testing.T) {
	name := regexp.MustCompile("`([a-z0-9_/*-]+\\.go)`")
	behaviours, _, _ := strings.Cut(read(t, "docs/design/where.md"), "## Adding something")
	for row := range strings.Lines(behaviours) {
		dir := ""
		for _, m := range name.FindAllStringSubmatch(row, -1) {
			file := m[1]
			if !strings.Contains(file, "/") {
				file = filepath.Join(dir, file)
			}
			dir = filepath.Dir(file)
			if found, _ := filepath.Glob(file); len(found) == 0 {
				t.Errorf("the code map names %s, which does not exist", file)
			}
		}
	}
}

func TestTheIndexListsEveryPage(t *testing.T) {
	pages, err := fs.Glob(os.DirFS("docs"), "*/*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("found no pages: %v", err)
	}

	index := read(t, "docs/README.md")
	for _, page := range pages {
		if !strings.HasPrefix(page, "testdata/") && !strings.Contains(index, "]("+page+")") {
			t.Errorf("docs/README.md does not list %s", page)
		}
	}
}

func TestTheChineseReadmeHasTheSameFiguresAndLinks(t *testing.T) {
	fact := regexp.MustCompile(`\(docs/[^)]*\)|\d+(?:[.,]\d+)*`)
	facts := func(page string) []string {
		return slices.Sorted(slices.Values(fact.FindAllString(read(t, page), -1)))
	}
	if english, chinese := facts("README.md"), facts("README.zh-CN.md"); !slices.Equal(english, chinese) {
		t.Errorf("README.md has\n%q\nREADME.zh-CN.md has\n%q", english, chinese)
	}
}

func read(t *testing.T, page string) string {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// The tests of the manual build and run the guide's programs. The READMEs show one of them without
// its package clause and its imports from the standard library.
func TestTheReadmesShowAProgramOfTheGoGuide(t *testing.T) {
	block := regexp.MustCompile("(?s)```go\n.*?```")
	omitted := regexp.MustCompile(`package main\n\n|(\t"[a-z/]+"\n)+\n`)
	tested := block.FindAllString(omitted.ReplaceAllString(read(t, "docs/guides/go.md"), ""), -1)
	for _, page := range []string{"README.md", "README.zh-CN.md"} {
		shown := block.FindAllString(read(t, page), -1)
		if len(shown) != 1 || !slices.Contains(tested, shown[0]) {
			t.Errorf("%s has the Go blocks %q, want one program of docs/guides/go.md", page, shown)
		}
	}
}

func TestTheIndexListsEveryExample(t *testing.T) {
	entries, err := os.ReadDir("examples")
	if err != nil {
		t.Fatal(err)
	}

	var want, got []string
	for _, entry := range entries {
		if entry.IsDir() {
			want = append(want, entry.Name())
		}
	}
	row := regexp.MustCompile(`(?m)^\| \[[^]]+\]\(([^)]+)\)`)
	for _, m := range row.FindAllStringSubmatch(read(t, "examples/README.md"), -1) {
		got = append(got, m[1])
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("examples/README.md lists %q, want %q", got, want)
	}
}

func TestTheRootPackageNamesFunctionsThatExist(t *testing.T) {
	link := regexp.MustCompile(`\[` + regexp.QuoteMeta(modulePath) + `([a-z/]+)\.(\w+)\]`)
	links := link.FindAllStringSubmatch(read(t, "doc.go"), -1)
	for _, m := range links {
		files, _ := filepath.Glob(m[1] + "/*.go") // the pattern is valid
		declaration := regexp.MustCompile(`(?m)^func ` + m[2] + `\b`)
		if !slices.ContainsFunc(files, func(file string) bool { return declaration.MatchString(read(t, file)) }) {
			t.Errorf("doc.go names %s, which does not exist", m[0])
		}
	}
	if len(links) < 8 {
		t.Errorf("found %d links only: the search is broken", len(links))
	}
}
