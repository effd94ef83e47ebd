package openapi

import (
	"encoding/json"
	"strings"
)

// An Operation describes a route whose bodies are JSON.
type Operation struct {
	Method, Path, ID, Summary string
	// Request and Response are the schemas of the bodies, or nil.
	Request, Response map[string]any
	// Held is set if the response is an event stream without events.
	Held bool
	// Servers holds the URLs that serve the route, if the document's own server does not.
	Servers []string
}

// Document returns the paths and schemas of the operations, for inclusion in another document. All
// operations report errors with the schema failure.
func (c Schemas) Document(failure map[string]any, operations ...Operation) []byte {
	paths := map[string]object{}
	for _, op := range operations {
		if paths[op.Path] == nil {
			paths[op.Path] = object{}
		}
		paths[op.Path][strings.ToLower(op.Method)] = op.describe(failure)
	}
	document, err := json.Marshal(object{"paths": paths, "components": object{"schemas": c.All}})
	if err != nil {
		panic(err) // bug: the document holds only strings and numbers
	}
	return document
}

func (op Operation) describe(failure object) object {
	content := func(schema object) object { return object{"application/json": object{"schema": schema}} }
	responses := object{"default": object{"description": "Error.", "content": content(failure)}}
	switch {
	case op.Held:
		stream := object{"schema": object{"type": "string", "description": "Only comments."}}
		responses["200"] = object{"description": "Success.", "content": object{"text/event-stream": stream}}
	case op.Response == nil:
		responses["204"] = object{"description": "Success."}
	default:
		responses["200"] = object{"description": "Success.", "content": content(op.Response)}
	}

	out := object{"operationId": op.ID, "summary": op.Summary, "responses": responses}
	if parameters := PathParameters(op.Path); parameters != nil {
		out["parameters"] = parameters
	}
	if op.Request != nil {
		out["requestBody"] = object{"required": true, "content": content(op.Request)}
	}
	var servers []object
	for _, url := range op.Servers {
		servers = append(servers, object{"url": url})
	}
	if servers != nil {
		out["servers"] = servers
	}
	return out
}

// PathParameters describes the wildcards of a path, such as {name}.
func PathParameters(path string) (all []map[string]any) {
	for part := range strings.SplitSeq(path, "/") {
		if strings.HasPrefix(part, "{") {
			name := strings.Trim(part, "{}")
			all = append(all, object{"name": name, "in": "path", "required": true, "schema": object{"type": "string"}})
		}
	}
	return all
}
