package agent

import (
	"os"
	"strings"
	"testing"
)

func TestConsulPortSettingsAreValidated(t *testing.T) {
	f := newHostFixture(t)
	f.endpoint = "127.0.0.1:1"
	const files = "\nconsul-cert-file: c\nconsul-key-file: k"
	for text, want := range map[string]string{
		"consul-listen: [127.0.0.1:8500, 'unix:/a', 'localhost:1']":     "",
		"consul-listen: 172.17.0.1:8500":                                "or set --allow-insecure",
		"consul-listen: ':8500'":                                        "or set --allow-insecure",
		"consul-listen: ':8500'\nallow-insecure: true":                  "",
		"consul-listen: '8500'\nallow-insecure: true":                   "is not an address",
		"http-listen: ':8500'\nallow-insecure: true":                    "is not a loopback address",
		"consul-listen: https://127.0.0.1:8501":                         "needs --consul-cert-file",
		"consul-listen: ['http://127.0.0.1:8500', ':8501']" + files:     "",
		"consul-listen: ['http://0.0.0.0:8500', ':8501']" + files:       "or set --allow-insecure",
		"consul-listen: http://127.0.0.1:8500" + files:                  "no address would use it",
		"consul-listen: ':8501'\nconsul-cert-file: c":                   "--consul-key-file",
		"consul-trusted-ca-file: ca":                                    "needs TLS",
		"consul-listen: ':8501'\nconsul-client-crl-file: l" + files:     "no effect without --consul-trusted-ca-file",
		"default-user-networks: 10.0.0.0/8":                             "no effect without --default-user",
		asDefaultUser + "default-user-networks: [10.0.0.1, 'fd00::/8']": "",
		asDefaultUser + "default-user-networks: docker0":                "is not a network",
	} {
		f.configure(text + "\n")
		_, err := loadAndValidate(func() (*settings, error) {
			return loadSettings(assignments{"config": {values: []string{f.path("agent.yaml")}}}, func(string) string { return "" })
		})
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}

func TestConsulReloadNeedsPermissionAndReportsInvalidFiles(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	f.ok(os.Mkdir(f.path("d"), 0o700))
	f.write("d/consul.hcl", `datacenter = "dc1"`)
	f.start(asHostUser + asDefaultUser + "node-addr: 10.0.0.1\nconsul-listen: 127.0.0.1:0\nservices-dir: $DIR/d\n")
	f.write("d/web.hcl", `service { name = "web" port = 80 }`)
	if got := f.call("consul", "", "PUT /v1/agent/reload", 403); !strings.Contains(got, "write permission on /muster/hosts/") {
		t.Errorf("the refusal does not name the missing permission: %s", got)
	}
	if n := f.agent.reloads.Load(); n != 0 {
		t.Errorf("a refused request caused %d reloads", n)
	}
	f.call("consul", "host:host-1", "PUT /v1/agent/reload", 200)
	if got := f.call("consul", "", "GET /v1/agent/services", 200); !strings.Contains(got, `"web"`) {
		t.Errorf("services after the reload: %s", got)
	}
	f.write("d/bad.hcl", `service { name = "a" check { http = "secret" } }`)
	if got := f.call("consul", "host:host-1", "PUT /v1/agent/reload", 500); !strings.Contains(got, "bad.hcl") || strings.Contains(got, "secret") {
		t.Errorf("got %s", got)
	}
}
