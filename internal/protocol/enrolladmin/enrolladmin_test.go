package enrolladmin

import (
	"os"
	"reflect"
	"strings"
	"testing"
)

// The schema can define the JSON messages only in comments, which no compiler checks.
func TestSchemaNamesEveryField(t *testing.T) {
	schema, err := os.ReadFile("../musterpb/enrollment.proto")
	if err != nil {
		t.Fatal(err)
	}
	var check func(reflect.Type)
	check = func(typ reflect.Type) {
		if kind := typ.Kind(); kind == reflect.Pointer || kind == reflect.Slice {
			check(typ.Elem())
		} else if kind == reflect.Struct {
			for f := range typ.Fields() {
				name, _, optional := strings.Cut(f.Tag.Get("json"), ",omit")
				want := `"` + name + `":`
				if optional {
					want = `"` + name + `"?:`
				}
				if !f.Anonymous && !strings.Contains(string(schema), want) {
					t.Errorf("enrollment.proto lacks %s for %s.%s", want, typ, f.Name)
				}
				check(f.Type)
			}
		}
	}
	for _, types := range [][2]reflect.Type{
		typesOf(TokenCreate), typesOf(TokenList), typesOf(TokenRevoke), typesOf(IdentityList), typesOf(IdentityRevoke), typesOf(TrustStatus),
		typesOf(TrustAdvance), typesOf(TrustAdopt), typesOf(TrustExport), typesOf(TrustExported), typesOf(TrustLifetime),
	} {
		check(types[0])
		check(types[1])
	}
}

func typesOf[Req, Resp any](Method[Req, Resp]) [2]reflect.Type {
	return [2]reflect.Type{reflect.TypeFor[Req](), reflect.TypeFor[Resp]()}
}
