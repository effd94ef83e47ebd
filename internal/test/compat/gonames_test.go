package compat

import (
	"go/types"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestReleasedGoNamesStay(t *testing.T) {
	promised, others := goNames(t)
	Hold(t, Go, promised, others)
}

func TestEachImportablePackageIsPromisedOrMayChange(t *testing.T) {
	guide := string(must.Have(os.ReadFile(filepath.Join(root, "docs/guides/go.md")))(t))
	for _, p := range listImportable(t) {
		dir := strings.TrimPrefix(p.ImportPath, module)
		recorded := len(Names(t, Go, dir+".")) > 0
		linked := strings.Contains(guide, "(../../"+dir+")")
		if !recorded && !linked && !strings.Contains(p.Doc, mayChange) && len(exportedDocs(t, p)) > 0 {
			t.Errorf("users can import %s, but the previous release did not promise it: "+
				"link to it in docs/guides/go.md, or say in its first sentence that it %s", dir, mayChange)
		}
	}
}

func TestThePromiseFollowsTheCommentsAndTheTypesInUse(t *testing.T) {
	promised, others := goNames(t)
	for name, want := range map[string]bool{
		"sdk.Open":                     true,
		"sdk/cache.(*Cache).Wait":      true,
		"sdk/cache.Follow":             false, // its own comment says so
		"sdk/cache.(*Feed).Close":      false,
		"discovery/catalog.Open":       false, // its package's comment says so
		"discovery/catalog.Scope":      true,  // the type of a field of balance.Config
		"discovery/catalog.FollowUsed": true,
	} {
		_, got := promised[name]
		if _, other := others[name]; got != want || other == want {
			t.Errorf("%s: promised is %v and merely present is %v, want %v and %v", name, got, other, want, !want)
		}
	}
}

// exportedType matches the names that typeText gives to exported types.
var exportedType = regexp.MustCompile(`[\w/]+\.[A-Z]\w*`)

// goNames returns the exported names of the importable packages outside the core. A name is
// promised unless the first sentence about it or its package says that it may change. So is each
// type that a promised name refers to, with its fields, methods and constants.
func goNames(t *testing.T) (promised, others Offer) {
	t.Helper()
	var paths []string
	listed := map[string]listedPackage{}
	for _, p := range listImportable(t) {
		if strings.HasPrefix(p.ImportPath, module) && !strings.HasPrefix(p.ImportPath, module+"core/") {
			paths, listed[p.ImportPath] = append(paths, p.ImportPath), p
		}
	}

	var pending []string
	declared := map[string]Offer{} // the names that each declaration brings with it
	others, from := Offer{}, newImporter(t, paths)
	for _, importPath := range paths {
		pkg, dir := must.Have(from.Import(importPath))(t), strings.TrimPrefix(importPath, module)
		for name, sentence := range exportedDocs(t, listed[importPath]) {
			o, key := pkg.Scope().Lookup(name), dir+"."+name
			if !strings.Contains(listed[importPath].Doc+sentence, mayChange) {
				pending = append(pending, key)
			}
			n := names{of: Offer{}, pkg: pkg}
			n.object(o)
			n.constantsOf(o)
			declared[key] = n.of
			maps.Copy(others, n.of)
		}
	}

	promised = Offer{}
	for i := 0; i < len(pending); i++ {
		for name, definition := range declared[pending[i]] {
			promised[name] = definition
			pending = append(pending, exportedType.FindAllString(definition, -1)...)
			delete(others, name)
		}
		delete(declared, pending[i])
	}
	return promised, others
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

// constantsOf adds the exported constants of o, if that is a type.
func (n names) constantsOf(o types.Object) {
	if _, ok := o.(*types.TypeName); !ok {
		return
	}
	for _, name := range n.pkg.Scope().Names() {
		if c, ok := n.pkg.Scope().Lookup(name).(*types.Const); ok && c.Exported() && c.Type() == o.Type() {
			n.object(c)
		}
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
