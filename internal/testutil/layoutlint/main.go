// Command layoutlint checks the layout of Go files, for all operating systems and modules. It
// reports an if header whose statement sets nothing that the condition reads, and a line of over
// 120 columns unless the given commit already had that line. It ignores generated files.
//
// Usage, in the repository's root:
//
//	go run ./internal/testutil/layoutlint COMMIT
package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	maxColumns = 120
	tabWidth   = 4
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: layoutlint COMMIT")
		os.Exit(2)
	}
	if err := checkRepository(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func checkRepository(commit string) error {
	old, err := exec.Command("git", "grep", "-h", "--no-line-number", "--no-color", "", commit, "--", "*.go").Output()
	if err != nil {
		return fmt.Errorf("cannot read the commit %s: %w; run `git fetch --unshallow`", commit, err)
	}
	allowed := map[string]bool{}
	for line := range strings.SplitSeq(string(old), "\n") {
		if columns(line) > maxColumns {
			allowed[line] = true
		}
	}

	names, err := exec.Command("git", "ls-files", "--cached", "--others", "--exclude-standard", "*.go").Output()
	if err != nil {
		return fmt.Errorf("cannot list the files: %w", err)
	}
	var problems []error
	for name := range strings.SplitSeq(strings.TrimSpace(string(names)), "\n") {
		source, err := os.ReadFile(name)
		if errors.Is(err, fs.ErrNotExist) {
			continue // its deletion is not staged yet
		}
		if err != nil {
			return err
		}
		problems = append(problems, checkFile(name, string(source), allowed)...)
	}
	return errors.Join(problems...)
}

// checkFile returns the problems of one file. It accepts the long lines that are in allowed.
func checkFile(name, source string, allowed map[string]bool) (problems []error) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, source, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return []error{err}
	}
	if ast.IsGenerated(file) {
		return nil
	}

	for node := range ast.Preorder(file) {
		if s, ok := node.(*ast.IfStmt); ok && hidesStatement(s) {
			const text = "the condition does not use this statement: put it on a line of its own"
			problems = append(problems, fmt.Errorf("%s: %s", files.Position(s.Init.Pos()), text))
		}
	}
	for i, line := range strings.Split(source, "\n") {
		if n := columns(line); n > maxColumns && !allowed[line] {
			problems = append(problems, fmt.Errorf("%s:%d: %d columns: wrap the line at %d", name, i+1, n, maxColumns))
		}
	}
	return problems
}

// hidesStatement reports whether the header has a statement that sets nothing that the condition
// reads.
func hidesStatement(s *ast.IfStmt) bool {
	var targets []ast.Expr
	switch init := s.Init.(type) {
	case nil:
		return false
	case *ast.AssignStmt:
		targets = init.Lhs
	case *ast.IncDecStmt:
		targets = []ast.Expr{init.X}
	}

	read := map[string]bool{}
	for node := range ast.Preorder(s.Cond) {
		if e, ok := node.(ast.Expr); ok {
			read[types.ExprString(e)] = true
		}
	}
	return !slices.ContainsFunc(targets, func(e ast.Expr) bool { return read[types.ExprString(e)] })
}

func columns(line string) int {
	return utf8.RuneCountInString(line) + (tabWidth-1)*strings.Count(line, "\t")
}
