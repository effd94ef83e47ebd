package simbug_test

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// hooks counts the uses of simbug.On in a file, and lists those that are not of the form
// `if simbug.On(bug) [&& …] { … }`.
func hooks(t *testing.T, name string, src []byte) (all int, entangled []token.Position) {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, src, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	alone, isElse := map[ast.Expr]bool{}, map[ast.Stmt]bool{}
	for n := range ast.Preorder(file) {
		switch n := n.(type) {
		case *ast.IfStmt:
			isElse[n.Else] = true
			if call, ok := firstConjunct(n.Cond).(*ast.CallExpr); ok {
				alone[call.Fun] = n.Init == nil && n.Else == nil && !isElse[n]
			}
		case *ast.SelectorExpr:
			if pkg, ok := n.X.(*ast.Ident); ok && pkg.Name == "simbug" && n.Sel.Name == "On" {
				all++
				if !alone[n] {
					entangled = append(entangled, files.Position(n.Pos()))
				}
			}
		}
	}
	return all, entangled
}

func firstConjunct(e ast.Expr) ast.Expr {
	if and, ok := e.(*ast.BinaryExpr); ok && and.Op == token.LAND {
		return firstConjunct(and.X)
	}
	return e
}

func TestEveryHookIsAStatementOfItsOwn(t *testing.T) {
	total := 0
	err := filepath.WalkDir("../../..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		src, err := os.ReadFile(path)
		if err != nil || !bytes.Contains(src, []byte("simbug.On")) {
			return err
		}
		n, entangled := hooks(t, path, src)
		total += n
		for _, at := range entangled {
			t.Errorf("%s: the hook is not a separate statement; write `if simbug.On(bug) { … }`, without else", at)
		}
		return nil
	})
	if err != nil || total == 0 {
		t.Fatalf("found %d hooks: %v", total, err)
	}
}

func TestHooksInsideTheProductsCodeAreRecognised(t *testing.T) {
	for code, want := range map[string]int{
		"if simbug.On(b) {}":              0,
		"if simbug.On(b) && x && y {}":    0,
		"if !simbug.On(b) {}":             1,
		"if simbug.On(b) && x || y {}":    1,
		"if f() && simbug.On(b) {}":       1,
		"if f(); simbug.On(b) {}":         1,
		"if simbug.On(b) {} else {}":      1,
		"if x {} else if simbug.On(b) {}": 1,
		"switch { case simbug.On(b): }":   1,
		"x = simbug.On(b)":                1,
	} {
		if _, got := hooks(t, "p.go", []byte("package p; func _() {"+code+"}")); len(got) != want {
			t.Errorf("%s: %d complaints, want %d", code, len(got), want)
		}
	}
}
