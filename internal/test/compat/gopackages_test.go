package compat

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/doc"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
)

const (
	module = "github.com/musterhq/muster/"
	root   = "../../.."
	// mayChange, in the first sentence about a package or a name, excludes it from the promise.
	mayChange = "may change in any release"
)

// A listedPackage holds fields that `go list` prints. Doc is the first sentence of the package comment.
type listedPackage struct {
	ImportPath, Name, Dir, Doc, Export string
	GoFiles                            []string
}

// run returns the output of a command, which it runs in the repository's root.
func run(t *testing.T, name string, args ...string) []byte {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	// Disable cgo, which the race detector enables. With cgo, most dependencies would be
	// recompiled.
	cmd.Dir, cmd.Stderr = root, os.Stderr
	cmd.Env = append(cmd.Environ(), "CGO_ENABLED=0")
	return must.Have(cmd.Output())(t)
}

func list(t *testing.T, args ...string) (all []listedPackage) {
	t.Helper()
	out := run(t, "go", append([]string{"list", "-json=ImportPath,Name,Dir,Doc,Export,GoFiles"}, args...)...)
	for d := json.NewDecoder(bytes.NewReader(out)); d.More(); {
		var p listedPackage
		must.Do(t, d.Decode(&p))
		all = append(all, p)
	}
	return all
}

// listImportable returns the packages that another module can import.
func listImportable(t *testing.T) []listedPackage {
	t.Helper()
	return slices.DeleteFunc(list(t, "./..."), func(p listedPackage) bool {
		return p.Name == "main" || len(p.GoFiles) == 0 || strings.Contains(p.ImportPath+"/", "/internal/")
	})
}

// newImporter compiles the given packages, and returns a source of their type information.
func newImporter(t *testing.T, paths []string) types.Importer {
	t.Helper()
	exports := map[string]string{}
	for _, p := range list(t, append([]string{"-e", "-export"}, paths...)...) {
		exports[p.ImportPath] = p.Export
	}
	open := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	return importer.ForCompiler(token.NewFileSet(), "gc", open)
}

// exportedDocs returns the first sentence about each exported top-level name of p.
func exportedDocs(t *testing.T, p listedPackage) map[string]string {
	t.Helper()
	set := token.NewFileSet()
	var files []*ast.File
	for _, name := range p.GoFiles {
		files = append(
			files, must.Have(parser.ParseFile(set, filepath.Join(p.Dir, name), nil, parser.ParseComments))(t),
		)
	}
	pkg := must.Have(doc.NewFromFiles(set, files, p.ImportPath))(t)

	sentences := map[string]string{}
	funcs, values := pkg.Funcs, slices.Concat(pkg.Consts, pkg.Vars)
	for _, typ := range pkg.Types {
		sentences[typ.Name] = pkg.Synopsis(typ.Doc)
		funcs, values = append(funcs, typ.Funcs...), slices.Concat(values, typ.Consts, typ.Vars)
	}
	for _, f := range funcs {
		sentences[f.Name] = pkg.Synopsis(f.Doc)
	}
	for _, group := range values {
		for _, name := range group.Names {
			if token.IsExported(name) {
				sentences[name] = pkg.Synopsis(group.Doc)
			}
		}
	}
	return sentences
}
