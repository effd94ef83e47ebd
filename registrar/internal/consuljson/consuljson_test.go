package consuljson

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar"
)

const web = `{"name": "Web_1", "ID": "h:web:80", "port": 80, "tags": ["v2", ""], "meta": {"Snake_Key": "x"}, "connect": {"native": false},
	"tagged_addresses": {"wan": {"address": "192.0.2.1", "port": 81}}, "weights": {"passing": 5}, "enable_tag_override": true, "check": {},
	"checks": [
		{"http": "https://localhost/up", "header": {"X_a": ["1", "2"]}, "tls_skip_verify": true, "interval": "2s", "failures_before_critical": 3},
		{"TTL": 15000000000, "Timeout": "1s", "Status": "passing", "DeregisterCriticalServiceAfter": "5s"}]}`

func TestAFileKeepsConsulsMeaning(t *testing.T) {
	got, _, err := ParseFile([]byte(`{"datacenter": "eu", "service": ` + web + `, "check": {"name": "disk", "service_id": "h:web:80", "args": ["df", "-h"]}}`))
	want := []registrar.ServiceConfig{{
		Foreign: true, Name: "Web_1", ID: "h:web:80", Ports: map[string]registrar.Port{"": {Number: 80, Proto: "tcp"}}, Tags: []string{"v2"},
		Meta: map[string]string{"Snake_Key": "x"}, TaggedAddrs: map[string]string{"wan": "192.0.2.1", "wan:port": "81"},
		Weight: 5, Zero: registry.Zeros{WarnWeight: true}, DeregisterAfter: time.Minute,
		Consul: &consuldef.Service{NoAddress: true, EmptyTags: []int{1}, TagOverride: true},
		Checks: []registrar.CheckConfig{
			{
				ID: "1", HTTP: "https://localhost/up", Headers: &map[string]string{"X_a": "1, 2"},
				TLS:       &registry.CheckTLS{SkipVerify: true},
				Redirects: true, Interval: 2 * time.Second, Timeout: 10 * time.Second, Rise: 1, Fall: 3, Consul: &consuldef.Check{Type: "http"},
			},
			{ID: "2", TTL: 15 * time.Second, Initial: "passing", Rise: 1, Fall: 1, Consul: &consuldef.Check{Type: "ttl", DeregisterAfter: time.Minute}},
			{ID: "disk", Exec: &[]string{"df", "-h"}, Interval: 10 * time.Second, Timeout: 30 * time.Second, Rise: 1, Fall: 1, Consul: &consuldef.Check{ID: "disk", Name: "disk", Type: "script"}},
		},
	}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("%v\n got %+v\nwant %+v", err, got, want)
	}
}

func TestUnnamedChecksAreNumberedAsInConsul(t *testing.T) {
	const service = `{"name": "a", "check": {"ttl": "10s"}, "checks": [{"ttl": "20s"}]}`
	inFile, _, err := ParseFile([]byte(`{"service": ` + service + `}`))
	if err != nil {
		t.Fatal(err)
	}
	if c := inFile[0].Checks[0]; c.ID != "1" || c.TTL != 20*time.Second {
		t.Errorf("in a file, check %s has the TTL %v, want check 1 to come from checks", c.ID, c.TTL)
	}
	var inRequest Service
	if err := Unmarshal([]byte(service), &inRequest); err != nil {
		t.Fatal(err)
	}
	if c := inRequest.Checks[0]; c.CheckID != "service:a:1" || c.TTL != duration(10*time.Second) {
		t.Errorf("in a request, check %s has the TTL %v, want check 1 to come from check", c.CheckID, time.Duration(c.TTL))
	}
}

func TestParseErrors(t *testing.T) {
	for file, want := range map[string]string{
		``:                                       "line 1",
		"{\n\"service\": }":                      "line 2",
		`[]`:                                     "expected an object",
		`{"services": [null]}`:                   "name: a service name is required",
		`{"service": {"port": "80"}}`:            "port: found a JSON string, expected a number",
		`{"service": {"port": 70000}}`:           "0 to 65535",
		`{"service": {"kind": "connect-proxy"}}`: `"kind" is not supported`,
		`{"service": {"connect": {"sidecar_service": {}}}}`:       `"connect" is not supported`,
		`{"service": {"check": {"docker_container_id": "c"}}}`:    `check: "docker_container_id" is not supported`,
		`{"service": {"check": {"ttl": -1}}}`:                     "ttl: the duration is negative",
		`{"service": {"name": "a", "check": {"script": "true"}}}`: "without a shell",
	} {
		if _, _, err := ParseFile([]byte(file)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", file, err, want)
		}
	}
}

// The agent saves registrations as JSON, so each must be unchanged by a round trip.
func FuzzConsulService(f *testing.F) {
	f.Add(web)
	f.Fuzz(func(t *testing.T, text string) {
		var first, second Service
		if Unmarshal([]byte(text), &first) != nil {
			return
		}
		if _, err := first.Config(); err != nil {
			return
		}
		stored, _ := json.Marshal(first)
		err := Unmarshal(stored, &second)
		if again, _ := json.Marshal(second); err != nil || string(again) != string(stored) {
			t.Fatalf("%v\n%s\n%s", err, stored, again)
		}
	})
}

func TestHideBodyAppliesWhereverACheckIsDefined(t *testing.T) {
	for field, want := range map[string]registrar.CheckConfig{
		``: {}, `, "hide_body": true`: {HideBody: true}, `, "hide_body": false`: {StoreBody: true},
	} {
		check := `"http": "http://localhost/up"` + field
		services, external, err := ParseFile([]byte(`{"service": {"name": "a", "id": "a", "check": {` + check + `}},
			"checks": [{"name": "same", "service_id": "a", ` + check + `},
				{"name": "other", "service_id": "b", ` + check + `}]}`))
		if err != nil {
			t.Fatal(err)
		}
		for _, c := range []registrar.CheckConfig{services[0].Checks[0], services[0].Checks[1], external[0].Check} {
			if c.HideBody != want.HideBody || c.StoreBody != want.StoreBody {
				t.Errorf("%s: check %q has HideBody %v and StoreBody %v", check, c.ID, c.HideBody, c.StoreBody)
			}
		}
	}
}
