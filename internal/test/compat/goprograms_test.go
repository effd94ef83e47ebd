package compat

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

// The record covers only names. This test checks how the previous release's programs use them, and
// so finds a name that the record lacks.
func TestThePreviousReleasesProgramsCompile(t *testing.T) {
	prereq.LastRelease(t)
	programs := previousPrograms(t)
	if len(programs) < 20 {
		t.Fatalf("found only these programs: %v", slices.Sorted(maps.Keys(programs)))
	}

	set, parsed, imports := token.NewFileSet(), map[string][]*ast.File{}, map[string]bool{}
	for name, sources := range programs {
		for _, source := range sources {
			f := must.Have(parser.ParseFile(set, name, source, 0))(t)
			parsed[name] = append(parsed[name], f)
			for _, spec := range f.Imports {
				imports[strings.Trim(spec.Path.Value, `"`)] = true
			}
		}
	}

	breaks := readPrevious(t, breaksFile)
	cfg := types.Config{Importer: newImporter(t, slices.Collect(maps.Keys(imports))), Error: func(err error) {
		if !concernsBreak(err.Error(), breaks) {
			t.Error(err)
		}
	}}
	for name, files := range parsed {
		_, _ = cfg.Check(name, set, files, nil) // cfg.Error gets every error
	}
}

// concernsBreak reports whether a compiler's message has a Go name that breaks lists.
func concernsBreak(message string, breaks Offer) bool {
	for line := range breaks {
		name := regexp.QuoteMeta(line[strings.LastIndexByte(line, '.')+1:])
		if strings.HasPrefix(line, Go.Name+" ") && regexp.MustCompile(`\b`+name+`\b`).MatchString(message) {
			return true
		}
	}
	return false
}

// goFile matches a block of the manual that holds a complete file.
var goFile = regexp.MustCompile("(?ms)^```go\n(package .*?)^```")

// previousPrograms returns the source files of each program that the previous release showed: in
// examples, in the manual, and in the Example functions of the packages that it promised.
func previousPrograms(t *testing.T) map[string][]string {
	t.Helper()
	commit, programs := Previous(t), map[string][]string{}
	show := func(file string) string { return string(run(t, "git", "show", commit+":"+file)) }
	for file := range strings.FieldsSeq(string(run(t, "git", "ls-tree", "-r", "--name-only", commit))) {
		dir, name := path.Dir(file), path.Base(file)
		switch {
		case strings.HasPrefix(file, "examples/") && path.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go"):
			programs[dir] = append(programs[dir], show(file))
		case name == "example_test.go" && isPromised(t, dir):
			programs[file] = []string{show(file)}
		case strings.HasPrefix(file, "docs/guides/") && path.Ext(name) == ".md":
			// A page shows the function main once, and then files that complete it.
			var main []string
			for i, block := range goFile.FindAllStringSubmatch(show(file), -1) {
				key := fmt.Sprintf("%s, block %d", file, i+1)
				switch source := block[1]; {
				case main == nil && strings.Contains(source, "\nfunc main() {") && strings.Contains(source, " run("):
					main = []string{source}
				case strings.Contains(source, "\nfunc run("):
					programs[key] = append([]string{source}, main...)
				default:
					programs[key] = []string{source}
				}
			}
		}
	}
	return programs
}

// isPromised reports whether the previous release's record has a function of the package in dir. Of
// other packages it has at most the types that such functions need.
func isPromised(t *testing.T, dir string) bool {
	t.Helper()
	for name, definition := range readPrevious(t, Go.Name) {
		rest, ok := strings.CutPrefix(name, dir+".")
		if ok && !strings.Contains(rest, ".") && strings.HasPrefix(definition, "func") {
			return true
		}
	}
	return false
}
