package httpapi

import (
	"encoding/json"
	"reflect"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/openapi"
)

type object = map[string]any

// OpenAPI returns an OpenAPI 3.1 document for the routes, as JSON.
func OpenAPI() []byte {
	scalars := map[reflect.Type]object{reflect.TypeFor[time.Time](): {"type": "string", "format": "date-time"}}
	schemas, paths := openapi.Schemas{All: object{}, Scalars: scalars}, map[string]object{}
	for _, r := range routes() {
		op := object{"operationId": r.id, "summary": r.summary, "parameters": r.parameters(), "responses": r.responses(schemas)}
		if r.request != nil {
			op["requestBody"] = object{"description": r.body, "required": true, "content": asJSON(schemas, r.request)}
		} else if r.body != "" {
			bytes := object{"schema": object{"type": "string", "format": "binary"}}
			op["requestBody"] = object{"description": r.body, "content": object{"application/octet-stream": bytes}}
		}
		if paths[r.path] == nil {
			paths[r.path] = object{}
		}
		paths[r.path][strings.ToLower(r.method)] = op
	}
	doc, err := json.Marshal(object{
		"openapi": "3.1.0", "info": object{"title": "Muster's recipes", "version": "1"}, "paths": paths, "components": object{"schemas": schemas.All},
	})
	if err != nil {
		panic(err) // bug: the document holds only strings and numbers
	}
	return doc
}

func (r *route) parameters() (all []object) {
	all = openapi.PathParameters(r.path)
	for _, p := range r.query {
		schema := object{"type": "string"}
		if p.kind == number {
			schema = object{"type": "integer", "format": "int64", "minimum": p.minimum, "maximum": p.maximum}
		}
		if p.kind == boolean {
			schema = object{"type": "boolean"}
		}
		all = append(all, object{"name": p.name, "in": "query", "required": p.required, "description": p.doc, "schema": schema})
	}
	return all
}

func (r *route) responses(schemas openapi.Schemas) object {
	all, content := object{"default": object{"description": "An error. The body describes it.", "content": asJSON(schemas, failure{})}}, object{}
	if r.response != nil {
		content = asJSON(schemas, r.response)
	}
	if r.events != "" {
		content["text/event-stream"] = object{"schema": object{"type": "string", "description": r.events}}
	}
	if len(content) > 0 {
		all["200"] = object{"description": "Done.", "content": content}
	}
	if r.empty != "" {
		all["204"] = object{"description": r.empty}
	}
	return all
}

// asJSON describes JSON content of the same type as v.
func asJSON(schemas openapi.Schemas, v any) object {
	return object{"application/json": object{"schema": schemas.Of(reflect.TypeOf(v))}}
}
