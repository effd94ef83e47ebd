// Package openapi derives the schemas of an OpenAPI document from Go types. Names come from json
// or yaml tags, descriptions from doc tags.
package openapi

import (
	"maps"
	"reflect"
	"strings"
)

type object = map[string]any

// Schemas collects the named schemas of one document.
type Schemas struct {
	// All is the document's components.schemas.
	All map[string]any
	// EncodedAs maps a struct type that has its own MarshalJSON method to the struct type that the
	// method actually encodes.
	EncodedAs map[reflect.Type]reflect.Type
	// Scalars holds the schemas of other types with their own encoding.
	Scalars map[reflect.Type]map[string]any
}

// Of returns the schema of t. For a struct, it adds the schema to All and returns a reference to
// it.
func (c Schemas) Of(t reflect.Type) object {
	if s, ok := c.Scalars[t]; ok {
		return maps.Clone(s)
	}
	switch t.Kind() {
	case reflect.Pointer:
		return c.Of(t.Elem())
	case reflect.Struct:
		name := strings.ToUpper(t.Name()[:1]) + t.Name()[1:]
		if encoded, ok := c.EncodedAs[t]; ok {
			t = encoded
		}
		if _, ok := c.All[name]; !ok {
			c.All[name] = nil // placeholder for recursive types
			properties := object{}
			required := c.addFields(t, properties)
			s := object{"type": "object", "properties": properties}
			if len(required) > 0 {
				s["required"] = required
			}
			c.All[name] = s
		}
		return object{"$ref": "#/components/schemas/" + name}
	case reflect.Slice:
		return object{"type": "array", "items": c.Of(t.Elem())}
	case reflect.Map:
		if t.Elem().Kind() == reflect.Interface {
			return object{"type": "object"}
		}
		return object{"type": "object", "additionalProperties": c.Of(t.Elem())}
	case reflect.Bool:
		return object{"type": "boolean"}
	case reflect.Float64:
		return object{"type": "number", "format": "double"}
	case reflect.String:
		return object{"type": "string"}
	case reflect.Int64:
		return object{"type": "integer", "format": "int64"}
	default:
		return object{"type": "integer"}
	}
}

// addFields adds the fields of a struct, including embedded ones, to the properties object. It
// returns the names of the required fields.
func (c Schemas) addFields(t reflect.Type, properties object) (required []string) {
	for f := range t.Fields() {
		if f.Anonymous {
			required = append(required, c.addFields(f.Type, properties)...)
			continue
		}
		if !f.IsExported() || f.Tag.Get("yaml") == "-" {
			continue
		}
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		if setting := f.Tag.Get("yaml"); setting != "" {
			name, options = setting, "omitempty"
		}
		s := c.Of(f.Type)
		if doc := f.Tag.Get("doc"); doc != "" {
			s["description"] = doc
		}
		if only := f.Tag.Get("only"); only != "" {
			s[only] = true
		}
		properties[name] = s
		if options != "omitempty" && options != "omitzero" {
			required = append(required, name)
		}
	}
	return required
}
