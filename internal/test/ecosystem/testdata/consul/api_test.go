// Package consul_test uses Consul's own Go client against the agent at CONSUL_HTTP_ADDR.
// TestConsulsGoClient runs it.
package consul_test

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func first[T, M any](v T, _ M, err error) T { return must(v, err) }

func equal(t *testing.T, got, want any) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

func client(t *testing.T) *api.Client {
	if os.Getenv("CONSUL_HTTP_ADDR") == "" {
		t.Fatal("CONSUL_HTTP_ADDR must name an agent that was started for this test")
	}
	return must(api.NewClient(api.DefaultConfig()))
}

func TestServicesChecksAndBlockingQueries(t *testing.T) {
	c := client(t)
	var ill atomic.Bool
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if ill.Load() || q.Header.Get("X-Probe") != "1" {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	defer app.Close()
	// follow repeats a blocking query until the service has the status. A timeout means that the
	// query missed a change.
	var index uint64
	follow := func(want string) []*api.ServiceEntry {
		t.Helper()
		for {
			entries, meta, err := c.Health().Service("Web_1", "v2", false, &api.QueryOptions{WaitIndex: index, WaitTime: time.Minute})
			if err != nil || meta.LastIndex <= index {
				t.Fatalf("waiting for %q after index %d: %+v, %v", want, index, meta, err)
			}
			index = meta.LastIndex
			if len(entries) == 0 && want == "" || len(entries) == 1 && entries[0].Checks.AggregatedStatus() == want {
				return entries
			}
		}
	}
	follow("")
	reg := &api.AgentServiceRegistration{
		ID: "host:web:80", Name: "Web_1", Address: "127.0.0.1", Port: app.Listener.Addr().(*net.TCPAddr).Port, Tags: []string{"v2"},
		Meta: map[string]string{"team": "search"}, Weights: &api.AgentWeights{Passing: 7, Warning: 2},
		TaggedAddresses: map[string]api.ServiceAddress{"grpc": {Address: "grpc://127.0.0.1:9000", Port: 9000}},
		Checks: api.AgentServiceChecks{
			{CheckID: "Beat 1", TTL: "10m"},
			{HTTP: app.URL, Interval: "1s", Header: map[string][]string{"X-Probe": {"1"}}},
			{TCP: app.Listener.Addr().String(), Interval: "1s"},
		},
	}
	must(0, c.Agent().ServiceRegister(reg))
	s := follow(api.HealthCritical)[0].Service
	equal(t, []any{s.ID, s.Service, s.Port, s.Meta, &s.Weights, s.TaggedAddresses["grpc"]}, []any{reg.ID, reg.Name, reg.Port, reg.Meta, reg.Weights, reg.TaggedAddresses["grpc"]})
	must(0, c.Agent().UpdateTTL("Beat 1", "fine", api.HealthPassing))
	follow(api.HealthPassing)
	equal(t, must(c.Agent().Checks())["Beat 1"].Output, "fine")
	equal(t, must(c.Agent().Services())[reg.ID].Port, reg.Port)
	equal(t, first(c.Catalog().Services(nil))["Web_1"], reg.Tags)
	equal(t, first(c.Catalog().Service("Web_1", "", &api.QueryOptions{RequireConsistent: true}))[0].Node, must(c.Agent().NodeName()))
	for filter, want := range map[string]int{
		`Service.Meta.team == search`: 1, `"v3" in Service.Tags`: 0, `Service.Meta.none == x`: 0, `team in Service.Meta and Service.Port != 1`: 1,
		`Node.Node matches "^h" and Service.Tags is not empty`: 1, `Service.ID != "Checks.Status == x"`: 1,
		`Checks.CheckID == serfHealth and (v2 in Checks.ServiceTags or Checks.Status=="critical")`: 1, `not Checks.CheckID == serfHealth`: 0,
		`Checks.Status != passing`: 0, `Checks.ServiceTags is not empty`: 1,
	} {
		if got, _, err := c.Health().Service("Web_1", "", false, &api.QueryOptions{Filter: filter}); err != nil || len(got) != want {
			t.Errorf("%s: %d instances, %v", filter, len(got), err)
		}
	}
	equal(t, must(c.Status().Peers()), []string{must(c.Status().Leader())})
	ill.Store(true)
	follow(api.HealthCritical)
	must(0, c.Agent().EnableServiceMaintenance(reg.ID, "disk"))
	follow(api.HealthMaint)
	must(0, c.Agent().ServiceDeregister(reg.ID))
	follow("")
}

func TestKeys(t *testing.T) {
	kv := client(t).KV()
	missing, meta, err := kv.Get("go/a", nil)
	equal(t, must(missing, err) == nil, true)
	seen := make(chan *api.KVPair)
	go func() {
		seen <- first(kv.Get("go/a", &api.QueryOptions{WaitIndex: meta.LastIndex, WaitTime: time.Minute}))
	}()
	equal(t, first(kv.CAS(&api.KVPair{Key: "go/a", Value: []byte{0, 255}, Flags: 42}, nil)), true)
	pair := <-seen
	equal(t, []any{pair.Value, pair.Flags}, []any{[]byte{0, 255}, uint64(42)})
	pair.Value = []byte("next")
	equal(t, first(kv.CAS(pair, nil)), true)
	equal(t, first(kv.CAS(pair, nil)), false)
	equal(t, first(kv.DeleteCAS(pair, nil)), false)
	must(kv.Put(&api.KVPair{Key: "go/sub/b"}, nil))
	equal(t, first(kv.Keys("go/", "/", nil)), []string{"go/a", "go/sub/"})
	must(kv.DeleteTree("go/", nil))
	equal(t, first(kv.DeleteCAS(pair, nil)), true)
	equal(t, len(first(kv.List("go", &api.QueryOptions{AllowStale: true}))), 0)
}
