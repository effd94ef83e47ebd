package consul

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"

	"github.com/hashicorp/go-bexpr/grammar"
)

// A test decides about a value of the type for which it was compiled.
type test func(reflect.Value) bool

// selectWith returns a function that applies a test to the value that s selects. The function last
// compiles that test. missing is the result if the value does not exist.
func (f *filter) selectWith(s grammar.Selector, missing bool, last func(reflect.Type) (test, error)) (func() bool, error) {
	from, path := &f.item, s.Path
	for _, v := range slices.Backward(f.scope) {
		if v.name != "" && v.name == path[0] {
			from, path = v, path[1:]
			break
		}
	}
	holds, err := f.follow(from.typ, path, missing, last)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s, err)
	}
	return func() bool { return f.spend(1) && holds(from.value) }, nil
}

// follow compiles the steps of a path that begins at a value of the type t.
func (f *filter) follow(t reflect.Type, path []string, missing bool, last func(reflect.Type) (test, error)) (test, error) {
	if len(path) == 0 {
		return last(t)
	}
	name, rest := path[0], path[1:]
	var step func(reflect.Value) reflect.Value // returns the zero Value if there is none
	switch index, notNumber := strconv.Atoi(name); {
	case t.Kind() == reflect.Struct:
		var err error
		if t, step, err = fieldOf(t, name); err != nil {
			return nil, err
		}
	case t.Kind() == reflect.Pointer:
		t, rest, step = t.Elem(), path, reflect.Value.Elem
	case t.Kind() == reflect.Map:
		key := reflect.ValueOf(name)
		t, step = t.Elem(), func(v reflect.Value) reflect.Value { return v.MapIndex(key) }
	case t.Kind() == reflect.Slice && notNumber == nil:
		t, step = t.Elem(), func(v reflect.Value) reflect.Value {
			if index < 0 || index >= v.Len() {
				return reflect.Value{}
			}
			return v.Index(index)
		}
	case t.Kind() == reflect.Slice:
		// A comparison such as Checks.Status == warning holds if it holds for any element.
		holds, err := f.follow(t.Elem(), path, missing, last)
		return func(v reflect.Value) bool {
			for i := range v.Len() {
				if f.spend(1) && holds(v.Index(i)) {
					return true
				}
			}
			return false
		}, err
	default:
		return nil, fmt.Errorf("a %s has no field %q", t.Kind(), name)
	}
	holds, err := f.follow(t, rest, missing, last)
	return func(v reflect.Value) bool {
		if v = step(v); !v.IsValid() {
			return missing
		}
		return holds(v)
	}, err
}

// fieldOf returns the type of a struct's field, and a function that reads the field.
func fieldOf(t reflect.Type, name string) (reflect.Type, func(reflect.Value) reflect.Value, error) {
	field, ok := t.FieldByName(name)
	if zero, unused := unusedFields[name]; unused && (!ok || field.Type.Size() == 0) {
		v := reflect.ValueOf(zero)
		return v.Type(), func(reflect.Value) reflect.Value { return v }, nil
	}
	if !ok || !field.IsExported() {
		return nil, nil, fmt.Errorf("there is no field %q", name)
	}
	return field.Type, func(v reflect.Value) reflect.Value { return v.FieldByIndex(field.Index) }, nil
}

// unusedFields holds the values of the fields that belong to the omitted parts of Consul. Filters
// use them to leave out proxies and imported services.
var unusedFields = map[string]any{
	"Proxy": meshProxy{}, "ServiceProxy": meshProxy{}, "Connect": meshConnect{}, "ServiceConnect": meshConnect{}, "PeerName": "",
}

type meshConnect struct{ Native bool }

type meshProxy struct {
	DestinationServiceID, DestinationServiceName, LocalServiceAddress, Mode string
	LocalServicePort                                                        int
	TransparentProxy                                                        struct{ OutboundListenerPort int }
	MeshGateway                                                             struct{ Mode string }
	Expose                                                                  struct{ Checks bool }
	Upstreams                                                               []meshUpstream
}

type meshUpstream struct {
	Datacenter, DestinationName, DestinationNamespace, DestinationType, LocalBindAddress string
	LocalBindPort                                                                        int
	MeshGateway                                                                          struct{ Mode string }
}
