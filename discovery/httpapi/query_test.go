package httpapi

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/registry"
)

func TestQueryIsAppliedOrRejected(t *testing.T) {
	in := func(svc, id, zone string, tags ...string) registry.Instance {
		i := instanceOf(id, 80)
		i.Svc, i.Tags, i.Locality.Zone = svc, tags, zone
		i.Endpoints = append(i.Endpoints, registry.Endpoint{Name: "admin", Addr: "10.0.0.7", Port: 81})
		return i
	}
	cfg := Config{Source: fixed{catalog.NewSnapshot(7, in("web", "a", "z1", "v1", "v2"), in("web", "b", "z2", "v2"), in("web", "c", "z3"), in("api", "d", "z1"), in("db", "e", "z1"))}}
	for _, c := range []struct {
		path string
		code int
		want string // the instance IDs or part of the error
	}{
		{"/v1/services/web?tag=v1&tag=v2", 200, "a"},
		{"/v1/services/web?tag=v2", 200, "a b"},
		{"/v1/services/web?zone=z1&zone=z3", 200, "a c"},
		{"/v1/services/web?zone=", 200, "a b c"},
		{"/v1/services/web?status=critical&status=passing", 200, "a b c"},
		{"/v1/services/web?status=critical", 200, ""},
		{"/v1/services/WEB", 200, "a b c"},
		{"/v1/services/Web.Default/instances/A", 200, "a"},
		{"/v1/sd/prometheus?service=web&service=Api", 200, "a b c d"},
		{"/v1/sd/prometheus?service=db&port=Admin&port=http", 200, "e"},

		{"/v1/services/web?tags=v1", 400, `parameter \"tags\" is unknown: ` +
			`GET /v1/services/{service} accepts tag, zone, status, port, min_rev, rev`},
		{"/v1/services/web?min_rev=1&min_rev=2", 400, "given 2 times"},
		{"/v1/services/web?" + strings.Repeat("zone=z1&", maxRepeated) + "tag=v1", 200, "a"},
		{"/v1/services/web?" + strings.Repeat("zone=z1&", maxRepeated+1) + "tag=v1", 400, "1000 are allowed"},
		{"/v1/services/web?zone=%zz", 400, "cannot parse the query"},
		{"/v1/sd/prometheus?services=web", 400, "accepts service, tag, port"},
		{"/v1/openapi.json?pretty", 400, "accepts no parameters"},
		{"/v1/heard?service=web&rev=7&wait=soon", 400, "use the form 30 or 30s"},
		{"/v1/heard?service=web&rev=7&wait=1h", 400, "use 0 to 300 seconds"},
		{"/v1/services/a/b", 404, "/v1/openapi.json lists all routes"},
		{"/v1/leases/7/renew", 405, "use POST"},
	} {
		w := serveGet(t, cfg, c.path)
		if w.Code != c.code || w.Header().Get("Content-Type") != "application/json" || !json.Valid(w.Body.Bytes()) {
			t.Errorf("%s: %d %v %s", c.path, w.Code, w.Header(), w.Body)
			continue
		}
		got := w.Body.String()
		if c.code == 200 {
			got = ids(w.Body.String())
		}
		if c.code == 200 && got != c.want || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", c.path, got, c.want)
		}
	}
}

func TestAStreamMayFollow256Services(t *testing.T) {
	var services []string
	for n := range int64(257) {
		services = append(services, "s"+number(n))
	}
	for n, fit := range map[int]bool{256: true, 257: false} {
		if _, err := parseServices(services[:n]); fit != (err == nil) {
			t.Errorf("%d services: %v", n, err)
		}
	}
}

// ids returns the instance IDs in a response, in order.
func ids(body string) string {
	var out []string
	for _, part := range strings.Split(strings.ReplaceAll(body, `"__meta_muster_instance":`, `"id":`), `"id":"`)[1:] {
		id, _, _ := strings.Cut(part, `"`)
		out = append(out, id)
	}
	return strings.Join(out, " ")
}

// Several metadata keys may map to one label. The winner must not depend on map order.
func TestLabelsThatCollideAreTheSameEachTime(t *testing.T) {
	i := instanceOf("a", 1)
	i.Meta = map[string]string{"my-key": "1", "my.key": "2", "my_key": "3", "a.b": "4", "a-b": "5"}
	v := catalog.NewSnapshot(1, i).Instance("", "web", "a")
	for range 50 {
		l := fullVisibility.labels(v, &v.Instance.Endpoints[0], "")
		if l["__meta_muster_meta_my_key"] != "3" || l["__meta_muster_meta_a_b"] != "5" {
			t.Fatalf("got %v", l)
		}
	}
}

func TestBodyErrorsUseJSONTerms(t *testing.T) {
	for sent, want := range map[string]string{
		`{"ttl":"30s"}`: "30", `{"ttl":30}`: "30", `{"ttl":"30"}`: "30", `{"TTL":"1m"}`: "60", `{"ttl":"1500ms"}`: "2",
		`{"ttl":"1d"}`:                  "86400",
		`{"ttl":"soon"}`:                `ttl: "soon" is not a duration: use the form 30 or 30s`,
		`{"ttl":1.5}`:                   "ttl: want a whole number, got a number 1.5",
		`{"weight":-1}`:                 "weight: want a non-negative whole number, got a number -1",
		`{"tags":"v1"}`:                 "tags: want a list in [], got a string",
		`{"endpoints":[{"port":"80"}]}`: "endpoints.0.port: want a non-negative whole number, got a string",
		`[]`:                            "the body is a JSON array: want an object",
		`{} {}`:                         "unexpected data after the JSON value",
		`{"tag":[]}`:                    `unknown field "tag"`,
		" ":                             "the body is empty",
		`{"ttl":30,"tags":["` + strings.Repeat("x", 1000): "the body is too long: send at most 500 bytes",
	} {
		q, w := httptest.NewRequest(http.MethodPut, "/", strings.NewReader(sent)), httptest.NewRecorder()
		q.Body = http.MaxBytesReader(w, q.Body, 500)
		var r Registration
		_, err := decodeBody(q, &r, "ttl")
		if got := strings.TrimSpace(strings.Join([]string{errorText(err), number(r.TTL)}, " ")); !strings.Contains(got, want) || strings.Contains(got, "About") || strings.Contains(got, "Go ") || strings.Contains(got, "json:") {
			t.Errorf("%.60s: %s, want %s", sent, got, want)
		}
	}
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func number(n int64) string {
	b, _ := json.Marshal(n)
	return string(b)
}

// A browser's EventSource reconnects after a stream ends, but not after an error status.
func TestTransientErrorIsSentAsStream(t *testing.T) {
	for code, want := range map[int]int{503: 200, 429: 200, 403: 403, 400: 400} {
		q, w := httptest.NewRequest(http.MethodGet, "/v1/services/web", nil), httptest.NewRecorder()
		q.Header.Set("Accept", "text/event-stream")
		httpx.Handler{}.Refuse(w, q, code, http.ErrServerClosed)
		if w.Code != want || (want == 200) != strings.HasPrefix(w.Body.String(), "retry: ") {
			t.Errorf("%d: %d %s", code, w.Code, w.Body)
		}
	}
}
