package httpapi

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// description holds the parts of the OpenAPI document that a client generator reads.
type description struct {
	Paths map[string]map[string]struct {
		OperationID string
		Parameters  []struct {
			Name, In string
			Required bool
			Schema   map[string]any
		}
		RequestBody struct{ Required bool }
		Responses   map[string]struct {
			Content map[string]struct{ Schema map[string]any }
		}
	}
	Components struct{ Schemas map[string]map[string]any }
}

func described(t *testing.T) description {
	t.Helper()
	var d description
	if err := json.Unmarshal(serveGet(t, Config{}, "/v1/openapi.json").Body.Bytes(), &d); err != nil {
		t.Fatal(err)
	}
	return d
}

// mismatch describes where v violates its schema, or returns "" if it conforms.
func (d *description) mismatch(at string, schema map[string]any, v any) string {
	if ref, ok := schema["$ref"].(string); ok {
		return d.mismatch(at, d.Components.Schemas[strings.TrimPrefix(ref, "#/components/schemas/")], v)
	}
	want := map[any]string{"object": "map[string]interface {}", "array": "[]interface {}", "string": "string", "boolean": "bool", "integer": "float64", "number": "float64"}
	if got := fmt.Sprintf("%T", v); got != want[schema["type"]] {
		return fmt.Sprintf("%s is a %s, described as %v", at, got, schema["type"])
	}
	switch v := v.(type) {
	case []any:
		for i, e := range v {
			if m := d.mismatch(fmt.Sprintf("%s[%d]", at, i), schema["items"].(map[string]any), e); m != "" {
				return m
			}
		}
	case map[string]any:
		properties, fixed := schema["properties"].(map[string]any)
		required, _ := schema["required"].([]any)
		for _, name := range required {
			if v[name.(string)] == nil {
				return fmt.Sprintf("%s has no %s, which is required", at, name)
			}
		}
		for name, e := range v {
			s, ok := properties[name].(map[string]any)
			if !ok && fixed {
				return fmt.Sprintf("%s.%s isn't described", at, name)
			}
			if !fixed {
				s, ok = schema["additionalProperties"].(map[string]any)
			}
			if !ok {
				continue // any value is allowed
			}
			if m := d.mismatch(at+"."+name, s, e); m != "" {
				return m
			}
		}
	}
	return ""
}

func TestResponsesMatchSchemas(t *testing.T) {
	full := instanceOf("a", 80)
	full.Tags, full.Meta, full.Node, full.Zero = []string{"v1"}, map[string]string{"k": "v"}, "h1", registry.Zeros{
		Weight: true, WarnWeight: true, Priority: true,
	}
	full.Endpoints[0].ZeroWeight = true
	plain := instanceOf("b", 80)
	records := []registry.Record{{
		Ref: full.Ref(), Instance: full, Rev: 7,
		Health:   &registry.Health{Status: registry.StatusCritical, Reason: "no database"},
		Override: &registry.Override{Admin: registry.AdminDrain, By: "ann", Reason: "new disk", UntilUnix: 1},
	}, {Ref: plain.Ref(), Instance: plain, Rev: 7}}
	cfg, d := Config{Source: fixed{catalog.FromRecords(7, records)}}, described(t)
	for _, path := range []string{
		"/v1/services", "/v1/services/web?status=any", "/v1/services/web/instances/a", "/v1/nodes", "/v1/sd/prometheus", "/v1/openapi.json",
		"/v1/services/web/instances/none", "/v1/services?bad=1", "/v1/heard?service=web&rev=7&wait=0",
	} {
		w := serveGet(t, cfg, path)
		route, _, _ := strings.Cut(path, "?")
		route = strings.NewReplacer("/services/web", "/services/{service}", "/instances/a", "/instances/{id}", "/instances/none", "/instances/{id}").Replace(route)
		var got any
		if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil {
			t.Fatal(err)
		}
		answer, ok := d.Paths[route]["get"].Responses[fmt.Sprint(w.Code)]
		if !ok {
			answer = d.Paths[route]["get"].Responses["default"]
		}
		if m := d.mismatch("the answer", answer.Content["application/json"].Schema, got); m != "" {
			t.Errorf("%s: %s: %s", path, m, w.Body)
		}
	}
	if got := serveGet(t, cfg, "/v1/services/web/instances/a").Body.String(); !strings.Contains(got, `"port":80,"weight":0}`) || !strings.Contains(got, `"weight":0,"warn_weight":0,"priority":0`) {
		t.Errorf("zeros are left out: %s", got)
	}
}

// A generated client can send only the documented parameters.
func TestParametersMatchOpenAPI(t *testing.T) {
	d, ids := described(t), map[string]bool{}
	for _, r := range routes() {
		op := d.Paths[r.path][strings.ToLower(r.method)]
		if op.OperationID == "" || ids[op.OperationID] {
			t.Errorf("%s %s: id %q", r.method, r.path, op.OperationID)
		}
		ids[op.OperationID] = true
		var query []string
		for _, p := range op.Parameters {
			if p.In != "query" {
				continue
			}
			query = append(query, p.Name)
			sent := p.Name + "=1"
			if p.Schema["type"] == "array" {
				sent += "&" + sent
			}
			if err := r.checkQuery(httptest.NewRequest(r.method, "/?"+sent, nil)); err != nil {
				t.Errorf("%s %s: %v", r.method, r.path, err)
			}
		}
		if len(query) != len(r.query) {
			t.Errorf("%s %s takes %v", r.method, r.path, query)
		}
	}
	required := func(path string) (names []string) {
		for _, p := range d.Paths[path]["get"].Parameters {
			if p.Required && p.In == "query" {
				names = append(names, p.Name)
			}
		}
		return names
	}
	if got := required("/v1/heard"); !slices.Equal(got, []string{"service", "rev"}) {
		t.Errorf("/v1/heard requires %v", got)
	}
	if d.Paths["/v1/services/{service}/instances/{id}/drain"]["put"].RequestBody.Required {
		t.Error("a drain requires a body")
	}
}
