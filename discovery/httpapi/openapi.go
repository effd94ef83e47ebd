package httpapi

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"

	"github.com/musterhq/muster/internal/base/openapi"
)

// object is a JSON object of the document.
type object = map[string]any

// buildOpenAPI describes the routes as OpenAPI 3.1. Names and types come from the handlers' Go
// types, and descriptions from their doc tags.
func buildOpenAPI(rs []route) []byte {
	schemas := openapi.Schemas{All: object{}, EncodedAs: map[reflect.Type]reflect.Type{reflect.TypeFor[Instance](): reflect.TypeFor[instanceJSON]()}}
	paths := object{}
	failure := object{
		"description": "Error. The body describes the problem and its remedy.",
		"content":     object{"application/json": object{"schema": schemas.Of(reflect.TypeFor[problem]())}},
	}
	for _, r := range rs {
		op := object{"operationId": r.id, "summary": r.summary, "responses": object{"default": failure}}
		params := openapi.PathParameters(r.path)
		for _, p := range r.query {
			params = append(params, object{"name": p.name, "in": "query", "required": p.required, "description": p.doc, "schema": p.schema()})
		}
		if r.streams {
			params = append(params, object{
				"name": "Last-Event-ID", "in": "header", "description": "The ID of the last event received. The stream resumes after it.", "schema": param{kind: revisionParam}.schema(),
			})
		}
		if _, registers := r.body.(Registration); registers {
			params = append(params, object{
				"name": "Muster-Host", "in": "header", "schema": param{}.schema(),
				"description": "The caller's host name, if the instance runs there. It selects the default node.",
			})
		}
		if params != nil {
			op["parameters"] = params
		}
		if r.body != nil {
			op["requestBody"] = object{"required": !r.optionalBody, "content": object{"application/json": object{"schema": schemas.Of(reflect.TypeOf(r.body))}}}
		}
		responses := op["responses"].(object)
		content := object{}
		if r.response != nil {
			content["application/json"] = object{"schema": schemas.Of(reflect.TypeOf(r.response))}
		}
		if r.streams {
			for _, event := range []any{Service{}, Change{}, Bookmark{}} {
				schemas.Of(reflect.TypeOf(event))
			}
			content["text/event-stream"] = object{"schema": object{
				"type": "string", "description": "A stream of snapshot, change and bookmark events, whose data is a Service, a Change and a Bookmark respectively. Event IDs are revisions.",
			}}
		}
		if r.held {
			content["text/event-stream"] = object{"schema": object{"type": "string", "description": "Only comments."}}
		}
		if len(content) == 0 {
			responses["204"] = object{"description": "Success."}
		} else {
			responses["200"] = object{"description": "Success.", "content": content}
		}
		at, ok := paths[r.path].(object)
		if !ok {
			at = object{}
			paths[r.path] = at
		}
		at[strings.ToLower(r.method)] = op
	}
	doc, err := json.MarshalIndent(object{
		"openapi": "3.1.0", "info": object{"title": "Muster's registry", "version": "1"}, "paths": paths,
		"components": object{"schemas": schemas.All, "securitySchemes": object{
			"password": object{"type": "http", "scheme": "basic"}, "token": object{"type": "http", "scheme": "bearer"},
		}},
		// The empty object allows anonymous access, which applies while authentication is disabled.
		"security": []any{object{}, object{"password": []any{}}, object{"token": []any{}}},
	}, "", "  ")
	if err != nil {
		panic(err) // unreachable: all values can be marshaled
	}
	return append(doc, '\n')
}

// schema describes a parameter's value.
func (p param) schema() object {
	s := object{"type": "string"}
	if p.kind == revisionParam {
		s = object{"type": "integer", "format": "int64"}
	}
	if p.many {
		s = object{"type": "array", "items": s}
	}
	return s
}

// Include adds the paths and schemas of another OpenAPI document to /v1/openapi.json, for routes
// that are mounted beside this API. Call it before Mount. It fails if both documents define the
// same path or schema.
func (a *API) Include(document []byte) error {
	var own, other object
	if err := errors.Join(json.Unmarshal(a.openapi, &own), json.Unmarshal(document, &other)); err != nil {
		return fmt.Errorf("httpapi: OpenAPI document: %w", err)
	}
	sections := func(doc object) [2]object {
		paths, _ := doc["paths"].(object)
		components, _ := doc["components"].(object)
		schemas, _ := components["schemas"].(object)
		return [2]object{paths, schemas}
	}
	for i, into := range sections(own) {
		for name, v := range sections(other)[i] {
			if into[name] != nil {
				return fmt.Errorf("httpapi: both OpenAPI documents define %s", name)
			}
			into[name] = v
		}
	}
	merged, err := json.MarshalIndent(own, "", "  ")
	a.openapi = append(merged, '\n')
	return err
}
