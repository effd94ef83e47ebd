package datadir_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"strconv"
	"testing"

	"github.com/musterhq/muster/core/node/datadir"
)

// The end-to-end tests check the same for the files that a used member has written.
func TestEveryFileNameHasARule(t *testing.T) {
	file, err := parser.ParseFile(token.NewFileSet(), "files.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	names := 0
	ast.Inspect(file, func(n ast.Node) bool {
		spec, ok := n.(*ast.ValueSpec)
		if !ok || len(spec.Values) != 1 {
			return true
		}
		if lit, ok := spec.Values[0].(*ast.BasicLit); ok && lit.Kind == token.STRING {
			names++
			name, _ := strconv.Unquote(lit.Value)
			if _, known := datadir.RuleFor(name); !known {
				t.Errorf("the table has no row for %s", spec.Names[0])
			}
		}
		return true
	})
	if names == 0 {
		t.Error("found no file names")
	}
}
