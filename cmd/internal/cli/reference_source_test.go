package cli

import (
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// This file finds the metrics in the source code, because a running program exports many of them
// only in rare states. Every metric is declared by prometheus.NewDesc or by a literal such as
// prometheus.GaugeOpts{...}. The test fails if it cannot evaluate a declaration, so no metric
// escapes the reference.

type metric struct {
	kind, help string
	labels     []string
}

// findMetrics returns the metrics of all programs whose names begin with "muster_".
func findMetrics(t *testing.T) map[string]metric {
	t.Helper()
	const root = "../../.."
	sources, declaring := map[string][]string{}, map[string]bool{} // by directory
	mentioned := map[string]string{}                               // the file for each metric's name
	mention := regexp.MustCompile("[\"`](muster_[a-z0-9_]+)")
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == root {
			return err
		}
		skipped := []string{"bin", "deploy", "fleet", "node_modules", "test", "testdata"}
		if d.IsDir() && (d.Name()[0] == '.' || slices.Contains(skipped, d.Name())) {
			return filepath.SkipDir
		}
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return nil
		}
		text, err := os.ReadFile(path)
		for _, m := range mention.FindAllSubmatch(text, -1) {
			mentioned[string(m[1])] = path
		}
		// The table in placeholders.go cannot be evaluated, but it has only etcd's metrics.
		dir := filepath.Dir(path)
		if path != filepath.FromSlash(root+"/core/ops/placeholders.go") {
			sources[dir] = append(sources[dir], path)
			declaring[dir] = declaring[dir] || strings.Contains(string(text), "client_golang/prometheus")
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	found := map[string]metric{}
	for dir, paths := range sources {
		if declaring[dir] {
			loadSource(t, paths).findMetrics(found)
		}
	}
	names := slices.Collect(maps.Keys(found))
	for prefix, path := range mentioned {
		if !slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, prefix) }) {
			t.Errorf("%s mentions %s, but no declaration of such a metric was found", path, prefix)
		}
	}
	return found
}

// A source is one package. Its imports are not loaded, so only its own names are resolved.
type source struct {
	t      *testing.T
	fset   *token.FileSet
	info   types.Info
	calls  []*ast.CallExpr
	opts   []*ast.CompositeLit           // such as prometheus.GaugeOpts{...}
	values map[types.Object]ast.Expr     // the initial values of variables
	owners map[types.Object]*declaration // the function that has each parameter
}

// A declaration is a function, or a variable that holds a function.
type declaration struct {
	name   types.Object
	params []types.Object
}

// arguments holds the expressions that are passed for parameters.
type arguments map[types.Object][]ast.Expr

func loadSource(t *testing.T, paths []string) *source {
	s := &source{t: t, fset: token.NewFileSet(), values: map[types.Object]ast.Expr{}, owners: map[types.Object]*declaration{}}
	s.info = types.Info{Types: map[ast.Expr]types.TypeAndValue{}, Defs: map[*ast.Ident]types.Object{}, Uses: map[*ast.Ident]types.Object{}}
	var files []*ast.File
	for _, path := range paths {
		f, err := parser.ParseFile(s.fset, path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	_, _ = (&types.Config{Error: func(error) {}}).Check("", s.fset, files, &s.info) // every import is an error
	for _, f := range files {
		for node := range ast.Preorder(f) {
			s.add(node)
		}
	}
	return s
}

func (s *source) add(node ast.Node) {
	switch n := node.(type) {
	case *ast.ImportSpec:
		if n.Name != nil && strings.HasSuffix(n.Path.Value, `client_golang/prometheus"`) {
			s.t.Errorf("%s: import the package under its own name", s.fset.Position(n.Pos()))
		}
	case *ast.CallExpr:
		s.calls = append(s.calls, n)
	case *ast.CompositeLit:
		if strings.HasSuffix(prometheusName(n.Type), "Opts") {
			s.opts = append(s.opts, n)
		}
	case *ast.FuncDecl:
		s.addFunction(n.Name, n.Type)
	case *ast.ValueSpec:
		for i := range min(len(n.Names), len(n.Values)) {
			s.values[s.info.Defs[n.Names[i]]] = n.Values[i]
		}
	case *ast.AssignStmt:
		for i := range min(len(n.Lhs), len(n.Rhs)) {
			if name, ok := n.Lhs[i].(*ast.Ident); ok && s.info.Defs[name] != nil {
				s.values[s.info.Defs[name]] = n.Rhs[i]
				if f, ok := n.Rhs[i].(*ast.FuncLit); ok {
					s.addFunction(name, f.Type)
				}
			}
		}
	}
}

func (s *source) addFunction(name *ast.Ident, signature *ast.FuncType) {
	d := &declaration{name: s.info.Defs[name]}
	for _, field := range signature.Params.List {
		for _, param := range field.Names {
			d.params = append(d.params, s.info.Defs[param])
			s.owners[s.info.Defs[param]] = d
		}
	}
}

// prometheusName returns X for the expression prometheus.X, and otherwise "".
func prometheusName(e ast.Expr) string {
	if sel, ok := e.(*ast.SelectorExpr); ok && strings.HasPrefix(types.ExprString(sel.X), "prometheus") {
		return sel.Sel.Name
	}
	return ""
}

// A site is the place where one metric, or one for each call of a helper, is declared.
type site struct {
	pos        token.Pos
	kind       string // empty for a Desc, whose type follows from its name
	name, help ast.Expr
	labels     []ast.Expr
}

func (s *source) findMetrics(found map[string]metric) {
	for _, call := range s.calls {
		if types.ExprString(call.Fun) == "ops.NewGauges" {
			s.expand(site{call.Pos(), "gauge", call.Args[0], call.Args[1], call.Args[2:]}, arguments{}, found)
		}
		if prometheusName(call.Fun) == "NewDesc" {
			s.expand(site{call.Pos(), "", call.Args[0], call.Args[1], call.Args[2:4]}, arguments{}, found)
		}
	}
	for _, opts := range s.opts {
		at := site{pos: opts.Pos(), kind: strings.ToLower(strings.TrimSuffix(prometheusName(opts.Type), "Opts"))}
		i := slices.IndexFunc(s.calls, func(c *ast.CallExpr) bool { return len(c.Args) > 0 && c.Args[0] == opts })
		if i < 0 {
			s.t.Errorf("%s: pass the options directly to the constructor", s.fset.Position(at.pos))
		} else if strings.HasSuffix(types.ExprString(s.calls[i].Fun), "Vec") {
			at.labels = []ast.Expr{s.calls[i].Args[1]}
		}
		for _, element := range opts.Elts {
			switch field := element.(*ast.KeyValueExpr); types.ExprString(field.Key) {
			case "Name":
				at.name = field.Value
			case "Help":
				at.help = field.Value
			case "ConstLabels":
				at.labels = append(at.labels, field.Value)
			case "Namespace", "Subsystem":
				s.t.Errorf("%s: write the metric's whole name in Name", s.fset.Position(at.pos))
			}
		}
		s.expand(at, arguments{}, found)
	}
}

// expand adds the metric of a site to found. If the site depends on a parameter, expand does so
// for each call of the parameter's function.
func (s *source) expand(at site, args arguments, found map[string]metric) {
	name, unknown := s.evaluate(args, at.name)
	if unknown == nil && !strings.HasPrefix(strings.Join(name, ""), "muster_") {
		return
	}
	var text []string
	if unknown == nil {
		text, unknown = s.evaluate(args, append([]ast.Expr{at.help}, at.labels...)...)
	}
	if unknown == nil {
		m := metric{at.kind, text[0], text[1:]}
		if m.kind == "" && strings.HasSuffix(name[0], "_total") {
			m.kind = "counter"
		} else if m.kind == "" {
			m.kind = "gauge"
		}
		found[name[0]] = m
		return
	}
	id, _ := unknown.(*ast.Ident)
	function, called := s.owners[s.info.Uses[id]], false
	for _, call := range s.calls {
		callee, _ := call.Fun.(*ast.Ident)
		if sel, ok := call.Fun.(*ast.SelectorExpr); ok {
			callee = sel.Sel
		}
		if function == nil || s.info.Uses[callee] != function.name {
			continue
		}
		bound := maps.Clone(args)
		for i, param := range function.params {
			bound[param] = call.Args[i:]
			if i < len(function.params)-1 {
				bound[param] = call.Args[i : i+1]
			}
		}
		called = true
		s.expand(at, bound, found)
	}
	if !called || function.name.Exported() {
		s.t.Errorf("%s: cannot evaluate %s for the metrics reference: use constants, or the parameters of an unexported helper",
			s.fset.Position(at.pos), types.ExprString(unknown))
	}
}

// evaluate returns the strings in the expressions, or the first part whose value is not known. For
// a map, it returns the keys.
func (s *source) evaluate(args arguments, exprs ...ast.Expr) (values []string, unknown ast.Expr) {
	for _, expr := range exprs {
		if v := s.info.Types[expr].Value; v != nil && v.Kind() == constant.String {
			values = append(values, constant.StringVal(v))
			continue
		}
		var more []string
		switch e := expr.(type) {
		case nil:
			return nil, ast.NewIdent("a missing name or help text")
		case *ast.BasicLit:
			more = []string{constant.StringVal(constant.MakeFromLiteral(e.Value, e.Kind, 0))}
		case *ast.BinaryExpr:
			more, unknown = s.evaluate(args, e.X, e.Y)
			more = []string{strings.Join(more, "")}
		case *ast.CompositeLit:
			more, unknown = s.evaluate(args, e.Elts...)
		case *ast.KeyValueExpr:
			more, unknown = s.evaluate(args, e.Key)
		case *ast.Ident:
			if passed, ok := args[s.info.Uses[e]]; ok {
				more, unknown = s.evaluate(args, passed...)
			} else if value := s.values[s.info.Uses[e]]; value != nil && s.info.Uses[e] != nil {
				more, unknown = s.evaluate(args, value)
			} else if e.Name != "nil" {
				unknown = e
			}
		default:
			unknown = e
		}
		if unknown != nil {
			return nil, unknown
		}
		values = append(values, more...)
	}
	return values, nil
}
