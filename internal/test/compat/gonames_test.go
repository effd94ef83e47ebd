package compat

import (
	"encoding/json"
	"errors"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path"
	"strings"
	"testing"
)

const module = "github.com/musterhq/muster/"

// importableRoots lists the directories whose packages ARCHITECTURE.md declares importable.
var importableRoots = []string{"sdk", "recipes", "discovery", "registrar", "dnsserver"}

func TestReleasedGoNamesStay(t *testing.T) {
	now := Offer{}
	for _, pkg := range loadPackages(t) {
		n := names{of: now, pkg: pkg}
		for _, name := range pkg.Scope().Names() {
			if o := pkg.Scope().Lookup(name); o.Exported() {
				n.object(o)
			}
		}
	}
	Hold(t, Go, now, nil)
}

// loadPackages returns the compiler's type information for the importable packages.
func loadPackages(t *testing.T) []*types.Package {
	t.Helper()
	args := []string{"list", "-export", "-deps", "-json=ImportPath,Export"}
	for _, folder := range importableRoots {
		args = append(args, module+folder+"/...")
	}
	cmd := exec.CommandContext(t.Context(), "go", args...)
	// Disable cgo, which the race detector enables. With cgo, most dependencies would be
	// recompiled.
	cmd.Env, cmd.Stderr = append(cmd.Environ(), "CGO_ENABLED=0"), os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	var ours []string
	exports := map[string]string{}
	for d := json.NewDecoder(strings.NewReader(string(out))); ; {
		var p struct{ ImportPath, Export string }
		if err := d.Decode(&p); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		exports[p.ImportPath] = p.Export
		rest, ok := strings.CutPrefix(p.ImportPath, module)
		if top, _, _ := strings.Cut(rest, "/"); ok && top != "core" && !strings.Contains(rest, "internal/") {
			ours = append(ours, p.ImportPath)
		}
	}
	from := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	var pkgs []*types.Package
	for _, p := range ours {
		pkg, err := from.Import(p)
		if err != nil {
			t.Fatal(err)
		}
		pkgs = append(pkgs, pkg)
	}
	return pkgs
}

// names collects a package's exported names and their definitions.
type names struct {
	of  Offer
	pkg *types.Package
}

func (n names) add(name, meaning string) {
	n.of[strings.TrimPrefix(n.pkg.Path(), module)+"."+name] = meaning
}

func (n names) object(o types.Object) {
	switch o := o.(type) {
	case *types.Const:
		n.add(o.Name(), "const "+typeText(o.Type())+" "+o.Val().ExactString())
	case *types.Var:
		n.add(o.Name(), "var "+typeText(o.Type()))
	case *types.Func:
		n.add(o.Name(), typeText(o.Type()))
	case *types.TypeName:
		if o.IsAlias() {
			n.add(o.Name(), "type = "+typeText(o.Type()))
			return
		}
		n.typeName(o)
	}
}

func (n names) typeName(o *types.TypeName) {
	kind := "type " + typeParams(o.Type().(*types.Named).TypeParams())
	s, isStruct := o.Type().Underlying().(*types.Struct)
	if !isStruct {
		n.add(o.Name(), kind+typeText(o.Type().Underlying()))
	} else {
		n.add(o.Name(), kind+"struct")
		if types.Comparable(o.Type()) {
			n.add(o.Name()+" ==", "comparable")
		}
		for f := range s.Fields() {
			if f.Exported() {
				n.add(o.Name()+"."+f.Name(), typeText(f.Type()))
			}
		}
	}
	if types.IsInterface(o.Type()) {
		return // typeText already includes an interface's methods
	}
	byValue := types.NewMethodSet(o.Type())
	for m := range types.NewMethodSet(types.NewPointer(o.Type())).Methods() {
		if f := m.Obj(); f.Exported() {
			on := "(*" + o.Name() + ")."
			if byValue.Lookup(f.Pkg(), f.Name()) != nil {
				on = o.Name() + "."
			}
			n.add(on+f.Name(), typeText(m.Type()))
		}
	}
}

// typeText formats t in Go syntax, without parameter names or aliases, which do not affect
// compatibility.
func typeText(t types.Type) string {
	switch t := types.Unalias(t).(type) {
	case *types.Signature:
		return "func" + typeParams(t.TypeParams()) + signature(t)
	case *types.Pointer:
		return "*" + typeText(t.Elem())
	case *types.Slice:
		return "[]" + typeText(t.Elem())
	case *types.Array:
		return strings.Replace(types.TypeString(types.NewArray(types.Typ[types.Int], t.Len()), nil), "int", "", 1) + typeText(t.Elem())
	case *types.Map:
		return "map[" + typeText(t.Key()) + "]" + typeText(t.Elem())
	case *types.Chan:
		return map[types.ChanDir]string{types.SendRecv: "chan ", types.SendOnly: "chan<- ", types.RecvOnly: "<-chan "}[t.Dir()] + typeText(t.Elem())
	case *types.Struct:
		var fields []string
		for f := range t.Fields() {
			fields = append(fields, f.Name()+" "+typeText(f.Type()))
		}
		return "struct{" + strings.Join(fields, "; ") + "}"
	case *types.Interface:
		return interfaceText(t)
	case *types.Named:
		text := t.Obj().Name()
		if p := t.Obj().Pkg(); p != nil {
			text = strings.TrimPrefix(p.Path(), module) + "." + text
		}
		var args []string
		for a := range t.TypeArgs().Types() {
			args = append(args, typeText(a))
		}
		if len(args) > 0 {
			text += "[" + strings.Join(args, ", ") + "]"
		}
		return text
	default:
		return types.TypeString(t, func(p *types.Package) string { return path.Base(p.Path()) })
	}
}

func signature(s *types.Signature) string {
	list := func(vars *types.Tuple, variadic bool) string {
		var all []string
		for v := range vars.Variables() {
			all = append(all, typeText(v.Type()))
		}
		if variadic {
			all[len(all)-1] = "..." + strings.TrimPrefix(all[len(all)-1], "[]")
		}
		return strings.Join(all, ", ")
	}
	text := "(" + list(s.Params(), s.Variadic()) + ")"
	switch results := list(s.Results(), false); s.Results().Len() {
	case 0:
		return text
	case 1:
		return text + " " + results
	default:
		return text + " (" + results + ")"
	}
}

// interfaceText lists all methods of an interface, because adding a method breaks existing
// implementations. The exception is an interface with an unexported method, which other packages
// cannot implement.
func interfaceText(t *types.Interface) string {
	var parts []string
	for m := range t.Methods() {
		if !m.Exported() {
			parts = append(parts, "unexported methods")
			break
		}
		parts = append(parts, m.Name()+signature(m.Signature()))
	}
	for e := range t.EmbeddedTypes() {
		if _, union := e.(*types.Union); union || !types.IsInterface(e) {
			parts = append(parts, types.TypeString(e, nil))
		}
	}
	if t.IsComparable() {
		parts = append(parts, "comparable")
	}
	if len(parts) == 0 {
		return "any"
	}
	return "interface{" + strings.Join(parts, "; ") + "}"
}

func typeParams(list *types.TypeParamList) string {
	var all []string
	for p := range list.TypeParams() {
		all = append(all, p.Obj().Name()+" "+typeText(p.Constraint()))
	}
	if len(all) == 0 {
		return ""
	}
	return "[" + strings.Join(all, ", ") + "]"
}
