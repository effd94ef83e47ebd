package consuljson

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

const webHCL = `
datacenter = "eu" # a setting
encrypt    = "gossip-secret"
connect { enabled = true }

service {
  name = "web"
  port = 0x50
  tags = ["a", "${b}",]
  tags = ["c"]
  meta = { "x-y" = "1" }
  meta { z = "<2>" }
  weights { passing = 5, warning = 1 }
  tagged_addresses "wan" { address = "192.0.2.1" port = 81 }
  tagged_addresses { lan = { address = "192.0.2.2", port = 80 } }
  connect {}
  check { ttl = "5s" }
  checks = [{
    http     = "http://localhost/up"
    interval = "2s"
    header { X-A = ["1", "2"] }
    body = <<-EOT
      {}
      EOT
  }]
}
service { name = "db" }
services { name = "job" }
services = [{ name = "cron" }]
check { id = "up" service_id = "other" ttl = "1s" }
/* a node check */
check { id = "disk" ttl = "1s" }
`

const webJSON = `{"service": [{"name": "web", "port": 80, "tags": ["a", "${b}", "c"], "meta": {"x-y": "1", "z": "<2>"},
	"weights": {"passing": 5, "warning": 1}, "connect": {}, "check": {"ttl": "5s"},
	"tagged_addresses": {"wan": {"address": "192.0.2.1", "port": 81}, "lan": {"address": "192.0.2.2", "port": 80}},
	"checks": [{"http": "http://localhost/up", "interval": "2s", "header": {"X-A": ["1", "2"]}, "body": "{}\n"}]}, {"name": "db"}],
	"services": [{"name": "job"}, {"name": "cron"}],
	"checks": [{"id": "up", "service_id": "other", "ttl": "1s"}, {"id": "disk", "ttl": "1s"}]}`

// parseAll returns everything that a file defines.
func parseAll(text string, isHCL bool) ([]any, error) {
	file, err := SplitConfig([]byte(text), isHCL)
	if err != nil || file.Definitions == nil {
		return nil, err
	}
	services, external, err := ParseFile(file.Definitions)
	if err != nil {
		return nil, err
	}
	ofNode, err := ParseNodeChecks(file.Definitions)
	return []any{services, external, ofNode}, err
}

func TestHCLMeansTheSameAsJSON(t *testing.T) {
	services, external, err := ParseFile([]byte(webJSON))
	ofNode, nodeErr := ParseNodeChecks([]byte(webJSON))
	if err != nil || nodeErr != nil || len(services) != 4 || len(external) != 1 || len(ofNode) != 1 {
		t.Fatal(services, external, ofNode, err, nodeErr)
	}
	want := []any{services, external, ofNode}
	// Converters from HCL to JSON wrap each object in a list.
	wrapped := strings.NewReplacer(`{"passing": 5, "warning": 1}`, `[{"passing": 5, "warning": 1}]`, `{"X-A": ["1", "2"]}`, `[{"X-A": ["1", "2"]}]`).Replace(webJSON)
	for _, text := range []string{webHCL, "\ufeff" + strings.ReplaceAll(webHCL, "\n", "\r\n"), webJSON, wrapped} {
		if got, err := parseAll(text, true); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%.40q: %v\n got %+v\nwant %+v", text, err, got, want)
		}
	}
	file, _ := SplitConfig([]byte(webHCL), true)
	if !slices.Equal(file.Settings, []string{"connect", "datacenter", "encrypt"}) || strings.Contains(string(file.Definitions), "secret") {
		t.Errorf("settings %q, definitions %s", file.Settings, file.Definitions)
	}
}

func TestSettingsAloneDefineNothing(t *testing.T) {
	for _, text := range []string{
		"", "# data_dir = \"/opt/consul\"", "{}", `{"Datacenter": "dc1", "data_dir": "data"}`, `retry_join = ["a"] setting_of_a_newer_consul = 1`,
		`acl { tokens { agent = "a" } } ports { grpc = 8502 }`, `watches = [{ type = "service", service = "web", name = "w" }]`,
		`config_entries { bootstrap { kind = "proxy-defaults" name = "global" } }`, `ae_interval = "1m"`, `{"check_reap_interval": "30s"}`,
	} {
		if got, err := parseAll(text, true); got != nil || err != nil {
			t.Errorf("%s: got %v, %v", text, got, err)
		}
	}
}

func TestConfigErrors(t *testing.T) {
	for text, want := range map[string]string{
		`service { name = "a" connect { sidecar_service {} } }`: `"connect"`,
		`service { name = "a" connect = { native = true } }`:    `"connect"`,
		`service "web" { port = 80 }`:                           `"web"`,
		`service { name = "a" port = "80" }`:                    "port: ",
		`service = 1`:                                           "expected a list",
		`check { ttl = "1s" }`:                                  "name is required",
		`name = "web" port = 80 ports = []`:                     "defines no service",
		`servce { name = "a" } datacenter = "dc1"`:              "defines no service",
		`other = 1`:                                        "defines no service",
		"\nservice {\nname = \"a\"":                        "line 3: invalid HCL",
		"service { name = \"a\" }\ncheck =":                "line 2: invalid HCL: expected a value",
		`service { name = "a" port = } }`:                  "expected a value",
		"\n\nencrypt = secret":                             "line 3: invalid HCL: expected a value",
		`service { name = "a" checks = [{ ttl = "1s" }} }`: "expected ]",
		`service { 80 }`:                                   "expected name = value",
		`encrypt "secret"`:                                 "expected = or {",
		`encrypt = "secret`:                                "not terminated",
		`encrypt = ["a" secret]`:                           "invalid HCL",
		`encrypt = "secret\777"`:                           "invalid number or string",
		"\nport = 99999999999999999999":                    "line 2: invalid HCL: invalid number",
		"a = " + strings.Repeat("[", 4<<20):                "levels of nesting",
		strings.Repeat("a ", 1<<20) + "{}":                 "levels of nesting",
		"{\n\"service\": {\"name\": \"a\"},}":              "line 2",
	} {
		if _, err := parseAll(text, true); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%.80s: got %v, want %q", text, err, want)
		}
	}
}

// The agent saves only the definitions of a file, and splits them again after a restart.
func FuzzConsulConfig(f *testing.F) {
	f.Add(webHCL)
	f.Add(webJSON)
	f.Fuzz(func(t *testing.T, text string) {
		first, err := parseAll(text, true)
		if err != nil || first == nil {
			return
		}
		file, _ := SplitConfig([]byte(text), true)
		if second, err := parseAll(string(file.Definitions), true); err != nil || !reflect.DeepEqual(first, second) {
			t.Fatalf("%v\n%+v\n%+v", err, first, second)
		}
	})
}

func TestOnlyHarmlessSettingsAreLeftOut(t *testing.T) {
	for text, want := range map[string]string{
		`acl { tokens { agent = "c" } } ports { dns = 8600 }`:                   "",
		`dns_config { only_passing = false allow_stale = true } recursors = []`: "",
		`connect { enabled = false } translate_wan_addrs = true`:                "translate_wan_addrs=true",
		`dns_config { only_passing = true use_cache = true }`:                   "dns_config.only_passing=true",
		`{"dns_config": {"allow_stale": false}}`:                                "dns_config.allow_stale=false",
		`{"dns_config": {"newer": 1}}`:                                          "dns_config.newer=1",
		`watches = [{type = "nodes"}]`:                                          "watches=",
	} {
		file, err := SplitConfig([]byte(text), true)
		got := ""
		for _, s := range file.Significant {
			got += s.Name + "=" + s.Value
		}
		if err != nil || got != want {
			t.Errorf("%s: got %q, %v; want %q", text, got, err, want)
		}
	}
}
