package labels

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/registrar"
)

// registrated returns the services of a container with the given ports and SERVICE_* labels, which
// are written without that prefix. It fails the test if a registrar would reject one of them.
func registrated(t *testing.T, ports, labels string) ([]registrar.ServiceConfig, error) {
	t.Helper()
	w := Workload{
		ID: "c1", Host: "h1", Image: "team/app:1", Labels: map[string]string{},
		Locate: func(p registrar.Port) (string, registrar.Port, error) { return "", p, nil },
	}
	for text := range strings.FieldsSeq(ports) {
		p, _ := registrar.ParsePort(text)
		w.Ports = append(w.Ports, p)
	}
	for label := range strings.FieldsSeq(labels) {
		name, value, _ := strings.Cut(label, "=")
		w.Labels["SERVICE_"+name] = value
	}
	services, err := w.Services()
	for _, s := range services {
		if s.Consul.NoAddress {
			t.Errorf("%s: Consul's API would hide the address of %s", labels, s.Name)
		}
	}
	cfg := registrar.Config{Node: registrar.NodeConfig{Name: "h1"}, Services: services}
	if err := cfg.Normalize(); err != nil {
		t.Fatal(err)
	}
	if err := cfg.Validate(); err != nil {
		t.Errorf("%s: %v", labels, err)
	}
	return services, err
}

func TestRegistratorChecksHaveConsulsMeaning(t *testing.T) {
	t.Parallel()
	for labels, want := range map[string]string{
		"CHECK_HTTP=/a": "/a 10s/10s redirects",
		"CHECK_HTTP=/a CHECK_INTERVAL=20s CHECK_TIMEOUT=15s":                      "/a 20s/15s redirects",
		"CHECK_HTTP=/a CHECK_HTTPS=/b CHECK_SCRIPT=x CHECK_TTL=5s CHECK_TCP=true": "/a 10s/10s redirects",
		"CHECK_HTTP=/a CHECK_HTTP_METHOD=HEAD CHECK_HTTPS_METHOD=POST":            "/a 10s/10s redirects HEAD",
		"CHECK_HTTP=/a CHECK_GRPC_USE_TLS=true CHECK_TLS_SKIP_VERIFY=true":        "/a 10s/10s redirects",
		"CHECK_HTTPS=/b CHECK_HTTP_METHOD=HEAD CHECK_HTTPS_METHOD=POST":           "/b 10s/10s redirects POST tls skip=false",
		"CHECK_HTTPS=/b CHECK_TLS_SKIP_VERIFY=true":                               "/b 10s/10s redirects tls skip=true",
		"CHECK_HTTP=/a 80_CHECK_HTTP= CHECK_TCP=true CHECK_HTTP_METHOD=HEAD":      "tcp 10s/10s",
		"CHECK_TTL=5s CHECK_TCP=true CHECK_INTERVAL=x CHECK_TIMEOUT=1s":           "ttl 5s",
		"CHECK_TCP=false CHECK_GRPC=true":                                         "tcp 10s/10s",
		"CHECK_TCP=localhost:22":                                                  "tcp 10s/10s",
		"CHECK_GRPC=x CHECK_TLS_SKIP_VERIFY=true":                                 "grpc 10s/10s",
		"CHECK_GRPC=x CHECK_GRPC_USE_TLS=x CHECK_TLS_SKIP_VERIFY=x":               "grpc 10s/10s tls skip=true",
		"CHECK_TCP=1 CHECK_INITIAL_STATUS=passing CHECK_DEREGISTER_AFTER=5s":      "tcp 10s/10s passing gone after 1m0s",
		"CHECK_INITIAL_STATUS=passing CHECK_DEREGISTER_AFTER=5m CHECK_TIMEOUT=x":  "",
		"CHECK_SCRIPT=x CHECK_TCP=true":                                           "error: cannot define exec",
		"CHECK_HTTP=http://localhost/":                                            "error: own ports",
		"CHECK_TCP=1 CHECK_INTERVAL=15 CHECK_TIMEOUT=1.5":                         "tcp 15s/1.5s",
		"CHECK_TTL=30 CHECK_DEREGISTER_AFTER=1d":                                  "ttl 30s gone after 24h0m0s",
		"CHECK_TCP=1 CHECK_INTERVAL=0 CHECK_TIMEOUT=0":                            "tcp 10s/10s",
		"CHECK_TTL=0": "error: SERVICE_CHECK_TTL is zero",
		"CHECK_TTL=0s CHECK_INITIAL_STATUS=passing": "error: SERVICE_CHECK_TTL is zero",
		"CHECK_HTTP=/ CHECK_INTERVAL=soon":          "error: SERVICE_CHECK_INTERVAL",
	} {
		services, err := registrated(t, "80", labels)
		if problem, fails := strings.CutPrefix(want, "error: "); fails || err != nil {
			if !fails || len(services) > 0 || !strings.Contains(fmt.Sprint(err), problem) {
				t.Errorf("%s: got %v, %v; want %s", labels, services, err, want)
			}
			continue
		}
		got := ""
		for _, c := range services[0].Checks {
			got += fmt.Sprintf("%s%s%s %v/%v", c.HTTP, c.TCP, c.GRPC, c.Interval, c.Timeout)
			if c.TTL != 0 {
				got = fmt.Sprint("ttl ", c.TTL)
			}
			if c.Redirects {
				got += " redirects"
			}
			got += " " + c.Method + " " + c.Initial
			if c.TLS != nil {
				got += fmt.Sprint(" tls skip=", c.TLS.SkipVerify)
			}
			if c.ID != c.Consul.Type || c.Consul.ID != "service:h1:c1:80" || c.Rise != 1 || c.Fall != 1 {
				t.Errorf("%s: got %+v, want Consul's ID and thresholds", labels, c)
			}
		}
		if after := services[0].DeregisterAfter; after != 0 {
			got += fmt.Sprint(" gone after ", after)
		}
		if got = strings.Join(strings.Fields(got), " "); got != want {
			t.Errorf("%s\n got %s\nwant %s", labels, got, want)
		}
	}
}

func TestRegistratorNamesAndTags(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ ports, labels, want, problem string }{
		{"80", `TAGS=a\,b,,c\`, `app h1:c1:80 ["a,b" "c\\"] 0;`, ""},
		{"80 443", "NAME=web 443_NAME=", "web-80 h1:c1:80 [] 0;app h1:c1:443 [] 0;", ""},
		{"80 443", "NAME=web IGNORE=1 80_IGNORE=", "web-80 h1:c1:80 [] 0;", ""},
		{"80", "NAME=web 0_NAME=a 080_NAME=b 99999_NAME=c", "web h1:c1:80 [] 0;", ""},
		{"80", "NAME=web CHECK_HTTP=/ CHECK_INTERVAL=100ms CHECK_TIMEOUT=1m", "web h1:c1:80 [] 1;", ""},
		{"53 53/udp", "53_NAME=dns CHECK_TCP=true", `dns h1:c1:53 [] 1;dns h1:c1:53:udp ["udp"] 1;`, ""},
		{"80 53/udp", "CHECK_HTTP=/", "app-80 h1:c1:80 [] 1;", "publish 53/tcp"},
		{"53/udp", "CHECK_TTL=5s", `app h1:c1:53:udp ["udp"] 1;`, ""},
	} {
		services, err := registrated(t, c.ports, c.labels)
		got := ""
		for _, s := range services {
			got += fmt.Sprintf("%s %s %q %d;", s.Name, s.ID, s.Tags, len(s.Checks))
		}
		if got != c.want || (err == nil) != (c.problem == "") || !strings.Contains(fmt.Sprint(err), c.problem) {
			t.Errorf("%+v: got %s, %v", c, got, err)
		}
	}
}
