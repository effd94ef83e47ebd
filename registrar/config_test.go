package registrar

import (
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

const full = `
store: {endpoints: ["https://s1:2379", "https://s2:2379"], tls: {ca: ca.pem, cert: c.pem, key: k.pem}, user: reg, password_file: pw}
node: {name: h12, addr: "iface:eth0", locality: {region: eu, zone: a, labels: {rack: r1}}}
lease: {ttl: 30s, file: /var/lib/registrar/lease.json}
drain: {delay: 0s, timeout: 5s}
api: {unix: /run/registrar.sock, http: "127.0.0.1:8521"}
services:
  - name: api
    ns: prod
    version: "1.4.2"
    ports: {http: 8080, dns: 53/udp}
    tags: [v2]
    meta: {team: x}
    weight: 50
    checks:
      - {http: "http://127.0.0.1:8080/healthz", interval: 5s, timeout: 1s, rise: 2, fall: 3}
      - {http: /ready?deep=1, id: ready}
      - {tcp: http}
      - {ttl: 30s, id: self}
  - name: web
    id: special
    addr: 2001:db8::1
    ports:
      http: 80
`

func TestAFullConfigurationBecomesDefinitions(t *testing.T) {
	c := config(t, full)
	if c.Lease.TTL != 30*time.Second || *c.Drain.Delay != 0 || c.Drain.Timeout != 5*time.Second || c.Store.TLS.Key != "k.pem" {
		t.Fatalf("got %+v", c)
	}
	defs, err := c.definitions(func(spec string) (string, error) {
		if spec != "iface:eth0" {
			t.Errorf("asked for %q", spec)
		}
		return "10.0.0.7", nil
	})
	if err != nil {
		t.Fatal(err)
	}
	api := defs[registry.Ref{NS: "prod", Svc: "api", ID: "h12-api"}]
	in := api.instance
	if string(in.Encode()) != `{"id":"h12-api","ns":"prod","svc":"api","node":"h12","version":"1.4.2","tags":["v2"],"meta":{"team":"x"},`+
		`"endpoints":[{"name":"dns","proto":"udp","addr":"10.0.0.7","port":53},{"name":"http","proto":"tcp","addr":"10.0.0.7","port":8080}],`+
		`"weight":50,"warn_weight":5,"priority":10,"locality":{"region":"eu","zone":"a","labels":{"rack":"r1"}},"state":"UP","owner":"h12"}` {
		t.Fatalf("got %s", in.Encode())
	}
	want := map[string]registry.Check{
		"http": {
			ID: "http", Kind: registry.CheckHTTP, Target: "http://127.0.0.1:8080/healthz",
			Interval: 5 * time.Second, Timeout: time.Second, Rise: 2, Fall: 3,
		},
		"ready": {
			ID: "ready", Kind: registry.CheckHTTP, Target: "http://10.0.0.7:8080/ready?deep=1",
			Interval: 10 * time.Second, Timeout: 5 * time.Second, Rise: 2, Fall: 3,
		},
		"tcp": {
			ID: "tcp", Kind: registry.CheckTCP, Target: "10.0.0.7:8080",
			Interval: 10 * time.Second, Timeout: 5 * time.Second, Rise: 2, Fall: 3,
		},
		"self": {ID: "self", Kind: registry.CheckTTL, TTL: 30 * time.Second, Rise: 1, Fall: 1},
	}
	if !reflect.DeepEqual(api.checks, want) {
		t.Fatalf("got %+v", api.checks)
	}
	web := defs[registry.Ref{NS: "default", Svc: "web", ID: "special"}]
	if web.instance.Endpoints[0].Addr != "2001:db8::1" {
		t.Fatalf("got %+v", web.instance)
	}
}

func TestAnEmptyConfigurationHasDefaults(t *testing.T) {
	for _, file := range []string{"services: []", "services:", "node:\n", "# all of it is commented out\n", ""} {
		c := config(t, file)
		if c.Store.Endpoints[0] != DefaultEndpoint || c.Lease.TTL != DefaultTTL || *c.Drain.Delay != DefaultDrainDelay || c.Node.Name == "" {
			t.Errorf("%q: got %+v", file, c)
		}
	}
}

func TestEndpointFormats(t *testing.T) {
	for _, list := range []string{`["a:1", " b:2", "HTTP://c:3", ""]`, `["a:1, b:2 ,HTTP://c:3,"]`} {
		c := config(t, "services: []\nstore: {endpoints: "+list+"}")
		if got := strings.Join(c.Store.Endpoints, " "); got != "a:1 b:2 http://c:3" {
			t.Errorf("%s: got %s", list, got)
		}
	}
}

func TestConfigErrorsHaveLineAndRemedy(t *testing.T) {
	for _, c := range []struct{ yaml, want string }{
		{"nodes: {}", "line 1: unknown field \"nodes\""},
		{"node:\n  name: h1\n  adr: x", "line 3: node: unknown field \"adr\": valid fields are name, addr, locality"},
		{"services:\n  - name: a\n    port: 1", "line 3: services[0]: unknown field \"port\""},
		{"services:\n  - name: a\n    ports: {http: 0}", "expected a number from 1 to 65535"},
		{"services:\n  - name: a\n    ports: {http: 80/}", "expected a number from 1 to 65535"},
		{"lease: {ttl: fast}", `line 1: lease.ttl: invalid value "fast": expected a duration such as 5s, 500ms`},
		{"services:\n- checks:\n  - {tcp: x, interval: [1]}", "line 3: services[0].checks[0].interval: found a list"},
		{"lease: {ttl: 1s}", "lease.ttl: 1s is out of range: use 3s to 1h"},
		{"drain: {delay: -1s}", "drain.delay"},
		{"a: b: c", "line 1"},
		{"node: {name: h1}\n---\nnode: {name: h2}", "a second YAML document"},
		{"node: {name: a, name: b}", "line 1: name: already defined on line 1"},
		{"sources: {docker: {}}", "line 1: sources: sources is not supported yet: remove it"},
		{"templates: []", "templates is not supported yet"},
		{"dns: {}", "dns is not supported yet"},
		{"services:\n  - name: a\n    ports: {http: 1}\n    deregister_after: -1s", "deregister_after: -1s is too short"},
		{"services:\n  - name: a\n    checks:\n      - {h2ping: \"h:1\"}", "line 4: services.checks.h2ping: h2ping is not supported yet: remove it; the supported check types are http, tcp,"},
		{"services: [{name: a, checks: [{ttl: 5s, warn_codes: [1]}]}]", "warn_codes: doesn't apply to ttl checks"},
		{"services: [{name: a, checks: [{ttl: 5s, warn_codes: [0]}]}]", "warn_codes: 0 is out of range"},
		{"services:\n  - name: a\n    checks:\n      - exec: [rm, -rf]", "checks[0]: exec: not allowed: commands may only come from a local file that root owns"},
		{"node: {addr: \"cloud:aws\"}", "cloud address discovery is not supported yet"},
		{"node: {addr: \"cidr:x\"}", "is not a prefix"},
		{"api: {http: \"0.0.0.0:8521\"}", "is not a loopback address: use 127.0.0.1:PORT"},
		{"api: {http: \":8521\"}", "is not a loopback address"},
		{"store: {endpoints: [db1]}", "store.endpoints: "},
		{"store: {endpoints: [db1]}", "has no port; add one, as in db1:2379"},
		{"store: {user: x}", "only one of user and password_file is set"},
		{"store: {tls: {cert: x}}", "set both or neither"},
		{"node: {name: H1.example}\nservices: [{name: a, ports: {http: 1}}]", "node: \"h1.example\" is not a DNS label"},
		{"services: [{name: web.shop}]", "specify the namespace in the ns field"},
		{"services: [{name: svc, ports: {http: 1}}]", "reserved word"},
		{"services: [{name: \"{{hostname}}\", ports: {http: 1}}]", "expansion of {{…}} and ${…} is not supported yet"},
		{"services: [{name: a, ports: {http: 1}}, {name: a, ports: {http: 2}}]", "is used twice in service default/a"},
		{"services: [{name: a, ports: {http: 1}, checks: [{}]}]", "checks[0]: the check sets 0 of the fields http, tcp, udp, grpc, exec, ttl, container and alias: specify exactly one"},
		{"services: [{name: a, ports: {http: 1}, checks: [{tcp: http, ttl: 3s}]}]", "sets 2 of the fields http, tcp,"},
		{"services: [{name: a, ports: {http: 1}, checks: [{tcp: http}, {tcp: http}]}]", "checks[1]: id: \"tcp\" is used twice"},
		{"services: [{name: a, ports: {x: 1, y: 2}, checks: [{http: /}]}]", "no tcp port is named \"http\""},
		{"services: [{name: a, ports: {x: 1}, checks: [{tcp: 2}]}]", "no tcp port is named \"2\""},
		{"services: [{name: a, ports: {x: 1}, checks: [{tcp: y}]}]", "no tcp port is named \"y\""},
		{"services: [{name: a, ports: {x: 1}, checks: [{ttl: 3s, interval: 1s}]}]", "ttl: interval and timeout do not apply"},
		{"services: [{name: a, ports: {x: 1}, checks: [{tcp: x, interval: 1ms}]}]", "interval: 1ms is too short"},
	} {
		_, err := Parse([]byte(c.yaml))
		if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), ErrConfig.Error()) {
			t.Errorf("%s\n\tgot  %v\n\twant …%s…", c.yaml, err, c.want)
		}
	}
}

func TestValuesKeepTheirLiteralText(t *testing.T) {
	c := config(t, `
node: {name: H1, addr: "[2001:db8::1]", locality: {zone: 010}}
lease: {ttl: 30}
services:
  - name: API
    version: 1.10
    ports: {HTTP: 8080, dns: 53/UDP}
    tags: [2.0, env:prod]
    meta: {commit: 0123456, phone: +4930123, build: 00042}
    weight: 0
    priority: 0
    checks: [{tcp: HTTP, interval: 5}]
`)
	defs, err := c.definitions(nil)
	if err != nil {
		t.Fatal(err)
	}
	d := defs[registry.Ref{NS: "default", Svc: "api", ID: "h1-api"}]
	want := `{"id":"h1-api","ns":"default","svc":"api","node":"h1","version":"1.10","tags":["2.0","env:prod"],` +
		`"meta":{"build":"00042","commit":"0123456","phone":"+4930123"},"endpoints":[{"name":"http","proto":"tcp","addr":"2001:db8::1","port":8080},` +
		`{"name":"dns","proto":"udp","addr":"2001:db8::1","port":53}],"weight":0,"warn_weight":1,"priority":0,"locality":{"zone":"010"},"state":"UP","owner":"h1"}`
	if got := string(d.instance.Encode()); got != want || c.Lease.TTL != 30*time.Second || d.checks["tcp"].Interval != 5*time.Second {
		t.Errorf("%v, %v\n%s\nwant\n%s", c.Lease.TTL, d.checks, got, want)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(full))
	f.Add([]byte(plainConfig))
	f.Add([]byte("services: [{name: a, ports: {http: 1}, checks: [{http: /x}]}]"))
	f.Add([]byte("? [a]\n: &x {<<: *x}\n---\n- |\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		c, err := Parse(data)
		if err != nil {
			if !errors.Is(err, ErrConfig) {
				t.Fatalf("got %v", err)
			}
			return
		}
		if _, err := c.definitions(placeholderAddr); err != nil {
			t.Fatalf("accepted, but: %v", err)
		}
	})
}

func TestResolveAddressSpecs(t *testing.T) {
	r := &resolver{
		reach: registry.Reach{
			Endpoints: []string{"unreachable:2379", "https://s1:2379"},
			Outbound: func(host string) (netip.Addr, error) {
				if host != "s1" {
					return netip.Addr{}, fmt.Errorf("no route to %s", host)
				}
				return netip.MustParseAddr("10.9.9.9"), nil
			},
		},
		addrs: func(iface string) ([]netip.Prefix, error) {
			switch iface {
			case "", "eth0":
				return []netip.Prefix{
					netip.MustParsePrefix("fe80::1/64"), netip.MustParsePrefix("2001:db8::5/64"),
					netip.MustParsePrefix("10.1.0.5/16"), netip.MustParsePrefix("192.168.0.5/24"),
				}, nil
			case "lo6":
				return []netip.Prefix{netip.MustParsePrefix("fe80::1/64"), netip.MustParsePrefix("2001:db8::5/64")}, nil
			}
			return nil, errors.New("no such interface")
		},
	}
	for spec, want := range map[string]string{
		"":                    "10.9.9.9",
		"iface:eth0":          "10.1.0.5",
		"iface:lo6":           "2001:db8::5",
		"cidr:192.168.0.0/16": "192.168.0.5",
		"cidr:2001:db8::/32":  "2001:db8::5",
		"iface:nosuch":        "",
		"cidr:172.16.0.0/12":  "",
	} {
		got, err := r.resolve(spec)
		if got != want || (err != nil) != (want == "") || err != nil && !errors.Is(err, ErrNoAddress) {
			t.Errorf("%q: got %q, %v", spec, got, err)
		}
	}
	r.reach.Endpoints = r.reach.Endpoints[:1]
	if _, err := r.resolve(""); !errors.Is(err, ErrNoAddress) || !strings.Contains(err.Error(), "set the address with node.addr") {
		t.Errorf("got %v", err)
	}
}

func TestBackoffIsCappedAndRenewalSpread(t *testing.T) {
	for n := range 200 {
		for _, rnd := range []float64{0, 0.5, 0.999} {
			a := &reconciler{ttl: time.Minute, random: func() float64 { return rnd }}
			if d := a.backoff(n); d < minBackoff/2 || d > 10*time.Second {
				t.Fatalf("attempt %d: %v", n, d)
			}
		}
	}
	if renewAfter(30*time.Second, 0) != 9*time.Second || renewAfter(30*time.Second, 0.999999) > 11*time.Second {
		t.Fatal("renewal")
	}
}

func TestDiff(t *testing.T) {
	at := time.Unix(1000, 0)
	in := func(id, version string) registry.Instance {
		return registry.Instance{ID: id, NS: "default", Svc: "web", Version: version}
	}
	r := func(id string) registry.Ref { return registry.Ref{NS: "default", Svc: "web", ID: id} }
	enc := func(id string) string { i := in(id, "1"); return string(i.EncodeKnown()) }
	ok, bad := &registry.Health{Status: registry.StatusPassing}, &registry.Health{Status: registry.StatusCritical}
	p := diff(map[registry.Ref]desiredRecord{
		r("same"):    {instance: in("same", "1"), health: ok},
		r("new"):     {instance: in("new", "1")},
		r("changed"): {instance: in("changed", "2")},
		r("sick"):    {instance: in("sick", "1"), health: bad},
		r("hasty"):   {instance: in("hasty", "1"), health: bad},
		r("checked"): {instance: in("checked", "1"), health: ok},
		r("pending"): {instance: in("pending", "1"), pending: true},
		r("kept"):    {instance: in("kept", "2"), pending: true},
		r("blocked"): {instance: in("blocked", "1")},
	}, map[registry.Ref]storedRecord{
		r("same"):    {encoded: enc("same"), health: ok},
		r("changed"): {encoded: enc("changed")},
		r("sick"):    {encoded: enc("sick"), health: ok, wrote: at.Add(-2 * time.Second)},
		r("hasty"):   {encoded: enc("hasty"), health: ok, wrote: at.Add(-300 * time.Millisecond)},
		r("checked"): {encoded: enc("checked")},
		r("kept"):    {encoded: enc("kept")},
		r("gone"):    {encoded: enc("gone")},
	}, map[registry.Ref]registry.State{r("blocked"): registry.StateUnset}, at)
	want := plan{
		register: []registry.Ref{r("changed"), r("checked"), r("new")}, health: []registry.Ref{r("sick")},
		deregister: []registry.Ref{r("gone")}, healthDue: at.Add(700 * time.Millisecond),
	}
	if !reflect.DeepEqual(p, want) {
		t.Fatalf("got  %+v\nwant %+v", p, want)
	}
}
