package httpapi

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

func TestSearchSelectsServices(t *testing.T) {
	at := func(addr string, port uint32) []registry.Endpoint {
		return []registry.Endpoint{{Addr: addr, Port: port}}
	}
	free := registry.Label("Café_ΟΔΟΣ")
	cfg := Config{Source: fixed{catalog.NewSnapshot(7,
		registry.Instance{
			ID: "a", NS: "default", Svc: "web", Node: "h1", Tags: []string{"Blue"}, Endpoints: at("10.0.0.7", 80),
		},
		registry.Instance{
			ID: "b", NS: "default", Svc: "web", Node: "h2", Hostname: "Rack9.Example", Endpoints: at("10.0.0.8", 81),
		},
		registry.Instance{
			ID: "a", NS: "shop", Svc: "db", Node: "h2", Endpoints: at("fd00::7", 5432),
			TaggedAddrs: map[string]string{"wan": "192.0.2.1"},
		},
		registry.Instance{
			ID: "a", NS: "default", Svc: free, OriginalName: "Café_ΟΔΟΣ", Endpoints: at("Files.Example", 21),
		},
		registry.Instance{ID: "a", NS: "default", Svc: "spoof", OriginalName: "Bank_1", Endpoints: at("10.1.1.1", 1)},
		registry.Instance{ID: "w", NS: "shop", Svc: "db", Node: "h3", Worker: true, Addr: "10.9.9.9"},
	)}}
	for _, c := range []struct{ text, params, want string }{
		{text: "", want: free + " spoof web db"},
		{text: " WE ", want: "web"},
		{text: "db.shop", want: "db"},
		{text: "shop", want: "db"},
		{text: "web.default", want: "web"},
		{text: "fault"},
		{text: "CAFE\u0301_", want: free},
		{text: "οδος", want: free},
		{text: "bank"},
		{text: "H2", want: "web db"},
		{text: "h2", params: "&namespace=shop", want: "db"},
		{text: "rack9", want: "web"},
		{text: "blue", want: "web"},
		{text: "10.0.0.", want: "web"},
		{text: "10.0.0.7:80", want: "web"},
		{text: "10.0.0.7:81"},
		{text: ":5432", want: "db"},
		{text: "[fd00::7]:5432", want: "db"},
		{text: "FD00:0:0::7", want: "db"},
		{text: "192.0.2.1", want: "db"},
		{text: "files.example", want: free},
		{text: "h3"},
		{text: "h3", params: "&workers=true", want: "db"},
		{text: "10.9.9.9", params: "&workers=true", want: "db"},
		{text: ".*\x00"},
	} {
		w := serveGet(t, cfg, "/v1/services?search="+url.QueryEscape(c.text)+c.params)
		var list Services
		if err := json.Unmarshal(w.Body.Bytes(), &list); err != nil || w.Code != http.StatusOK {
			t.Fatalf("%q: %d %s", c.text, w.Code, w.Body)
		}
		var got []string
		for _, s := range list.Services {
			got = append(got, s.Service)
			if (s.OriginalName == "Café_ΟΔΟΣ") != (s.Service == free) || s.Service != free && s.OriginalName != "" {
				t.Errorf("%s has the original name %q", s.Service, s.OriginalName)
			}
			if s.Service == "web" && s.Instances != 2 {
				t.Errorf("%q: web has %d instances, want all 2", c.text, s.Instances)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%q%s selects %v, want %s", c.text, c.params, got, c.want)
		}
	}
	for _, text := range []string{"%ff", strings.Repeat("a", maxSearch+1)} {
		if w := serveGet(t, cfg, "/v1/services?search="+text); w.Code != http.StatusBadRequest {
			t.Errorf("%.20q: %d %s", text, w.Code, w.Body)
		}
	}
}

// BenchmarkLists lists a registry of 170,000 instances in 2,000 services on 10,000 hosts.
func BenchmarkLists(b *testing.B) {
	instances := make([]registry.Instance, 170_000)
	for i := range instances {
		name, host := fmt.Sprint("Service_", i%2000), i/17
		instances[i] = registry.Instance{
			ID: fmt.Sprint("i", i), NS: "default", Svc: registry.Label(name), OriginalName: name,
			Node: fmt.Sprint("host-", host), Hostname: fmt.Sprint("Host-", host, ".example"),
			Tags:      []string{"v2", "Canary"},
			Endpoints: []registry.Endpoint{{Addr: fmt.Sprintf("10.0.%d.%d", host/250, host%250), Port: 80}},
		}
	}
	mux := http.NewServeMux()
	if err := New(Config{Source: fixed{catalog.NewSnapshot(7, instances...)}}).Mount(func(pattern string, h http.Handler) error { mux.Handle(pattern, h); return nil }); err != nil {
		b.Fatal(err)
	}
	for _, path := range []string{"services", "services?search=absent", "services?search=host-9999", "nodes"} {
		b.Run(path, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				w := httptest.NewRecorder()
				mux.ServeHTTP(w, httptest.NewRequestWithContext(b.Context(), http.MethodGet, "/v1/"+path, nil))
				if w.Code != http.StatusOK {
					b.Fatal(w.Code, w.Body)
				}
			}
		})
	}
}

func TestServicesAreListedWithTagsOnRequest(t *testing.T) {
	endpoints := []registry.Endpoint{{Addr: "10.0.0.7", Port: 80}}
	instances := []registry.Instance{
		{ID: "a", NS: "default", Svc: "web", Tags: []string{"v2", "blue"}, Endpoints: endpoints},
		{ID: "w", NS: "default", Svc: "web", Tags: []string{"v2", "cron"}, Worker: true},
		{ID: "a", NS: "shop", Svc: "web", Endpoints: endpoints},
	}
	for i := range 2 * maxListedTags {
		id := fmt.Sprint("shard-", i)
		shard := registry.Instance{ID: id, NS: "shop", Svc: "db", Tags: []string{id}, Worker: true}
		instances = append(instances, shard)
	}
	cfg := Config{Source: fixed{catalog.NewSnapshot(7, instances...)}}

	if body := serveGet(t, cfg, "/v1/services?workers=true").Body.String(); strings.Contains(body, "tags") {
		t.Errorf("got tags without asking for them: %s", body)
	}
	var list Services
	if err := json.Unmarshal(serveGet(t, cfg, "/v1/services?workers=true&tags=true").Body.Bytes(), &list); err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprint(len(list.Tags), list.Tags["web.default"], len(list.Tags["db.shop"]))
	if want := "2 [blue cron v2] 20"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
