package ecosystem

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// consulPort is an agent that serves Consul's API.
type consulPort struct {
	t         *testing.T
	addr, dir string
	process   *program.Process
}

// startConsulPort starts an agent that serves the Consul API and connects to the given member. The
// argument config holds additional YAML for the agent's configuration file.
func startConsulPort(t *testing.T, member testEndpoint, config string, flags ...string) consulPort {
	t.Helper()
	c := consulPort{t: t, dir: t.TempDir()}
	if member.home != "" {
		flags = append(flags, "--enroll-file", filepath.Join(member.home, "token"), "--dns-listen=")
	}
	c.process = launch(t, c.dir, nil, append([]string{
		muster, "agent", "--endpoints", member.addr, "--data-dir", "data", "--consul-listen", "127.0.0.1:0",
		"--config", write(t, c.dir, "agent.yaml", "node: {name: h1, addr: 127.0.0.1}\n"+config),
	}, flags...)...)
	eventually(t, "the agent listens", func() bool {
		if found := regexp.MustCompile(`for=consul-listen address=(\S+)\n`).FindStringSubmatch(c.process.Log()); found != nil {
			c.addr = found[1]
		}
		return c.addr != ""
	})
	c.expect("GET agent/self => 200")
	return c
}

// onBothAgents runs a test against a Muster agent. With -all it also runs the test against a real
// Consul agent, to confirm that the test expects what Consul really does.
func onBothAgents(t *testing.T, test func(*testing.T, consulPort)) {
	onOpenAndSecure(t, func(t *testing.T, member testEndpoint) { test(t, startConsulPort(t, member, "")) })
	t.Run("consul", func(t *testing.T) {
		requireAll(t)
		c := consulPort{t: t, addr: cluster.FreeAddr(t), dir: t.TempDir()}
		launch(t, c.dir, nil, findConsul(t), "agent", "-server", "-bootstrap", "-node=h1", "-bind=127.0.0.1", "-data-dir=data", "-hcl", fmt.Sprintf(
			"disable_update_check = true\nperformance {raft_multiplier = 1}\nports {http = %s, server = %s, serf_lan = %s, serf_wan = -1, dns = -1, grpc = -1}",
			c.port(), freePort(t), freePort(t)))
		c.expect("GET catalog/nodes => 200 lan")
		test(t, c)
	})
}

func (c consulPort) port() string { return c.addr[strings.LastIndex(c.addr, ":")+1:] }

// expect sends and checks one request, written in the format of testdata/consul/calls.txt.
func (c consulPort) expect(line string) {
	c.t.Helper()
	call, want, _ := strings.Cut(line, " => ")
	status, pattern, _ := strings.Cut(want, " ")
	parts, last := strings.SplitN(call, " ", 3), ""
	defer func() {
		if c.t.Failed() {
			c.t.Logf("the last answer: %s", last)
		}
	}()
	matches := func() bool {
		q, err := http.NewRequestWithContext(c.t.Context(), parts[0], "http://"+c.addr+"/v1/"+parts[1], strings.NewReader(strings.Join(parts[2:], "")))
		if err != nil {
			c.t.Fatal(err)
		}
		r, err := http.DefaultClient.Do(q)
		if err != nil {
			last = err.Error()
			return false
		}
		defer r.Body.Close()
		body, _ := io.ReadAll(r.Body)
		last = r.Status + " " + string(body)
		return regexp.MustCompile("^"+status).MatchString(r.Status) && regexp.MustCompile(pattern).Match(body)
	}
	if parts[0] == http.MethodGet {
		eventually(c.t, line, matches)
	} else if !matches() {
		c.t.Fatal(line)
	}
}

// run runs a client in testdata/consul.
func (c consulPort) run(command ...string) {
	c.t.Helper()
	cmd := exec.CommandContext(c.t.Context(), command[0], command[1:]...)
	cmd.Dir = "testdata/consul"
	cmd.Env = append(cmd.Environ(), "CONSUL_HTTP_ADDR="+c.addr)
	if out, err := cmd.CombinedOutput(); err != nil {
		c.t.Fatalf("%v: %v\n%s", command, err, out)
	}
}

// servePage starts a web server and returns its port.
func servePage(t *testing.T, text string) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain; version=0.0.4")
		io.WriteString(w, text)
	}))
	t.Cleanup(server.Close)
	return fmt.Sprint(server.Listener.Addr().(*net.TCPAddr).Port)
}

func TestConsulsGoClient(t *testing.T) {
	requireAll(t) // building the client is slow, and would disturb parallel tests
	onBothAgents(t, func(_ *testing.T, c consulPort) { c.run("go", "test", "-vet=off", "-count=1", ".") })
}

func TestConsulsNodeClient(t *testing.T) {
	prereq.File(t, "testdata/consul/node_modules/consul")
	slot.Parallel(t)
	onBothAgents(t, func(t *testing.T, c consulPort) { c.run(prereq.Program(t, "node"), "client.js", c.port()) })
}

// The Python client sends its writes as GET requests, which Consul itself no longer accepts.
func TestConsulsPythonClient(t *testing.T) {
	prereq.File(t, "/usr/lib/python3/dist-packages/consul/std.py")
	slot.Parallel(t)
	onOpenAndSecure(t, runPythonClient)
}

func runPythonClient(t *testing.T, member testEndpoint) {
	c := startConsulPort(t, member, "")
	c.run("/usr/bin/python3", "client.py", c.port())
}

func TestConsulCallsOfFabioSpringAndRegistrator(t *testing.T) {
	slot.Parallel(t)
	calls, err := os.ReadFile("testdata/consul/calls.txt")
	if err != nil {
		t.Fatal(err)
	}
	onBothAgents(t, func(t *testing.T, c consulPort) {
		for line := range strings.SplitSeq(strings.ReplaceAll(string(calls), "$PORT", servePage(t, "well")), "\n") {
			if line != "" && line[0] != '#' {
				c.expect(line)
			}
		}
	})
}

// Debian builds Prometheus without consul_sd, so this test uses the conda-forge build.
func TestConsulDiscoveryOfPrometheus(t *testing.T) {
	requireAll(t)
	slot.Parallel(t)
	onOpenAndSecure(t, runPrometheus)
}

func runPrometheus(t *testing.T, member testEndpoint) {
	c, web := startConsulPort(t, member, ""), cluster.FreeAddr(t)
	config := strings.ReplaceAll(codeBlockIn(t, "reference/consul.md", "yaml"), "127.0.0.1:8500", c.addr+", refresh_interval: 1s")
	launch(t, c.dir, nil, prereq.Installed(t, "prometheus/bin/prometheus"),
		"--web.listen-address", web, "--storage.tsdb.path", "tsdb",
		"--config.file", write(t, c.dir, "prometheus.yml", "global: {scrape_interval: 1s}\n"+config))
	targets := func() string { return fetch(t, "http://"+web+"/api/v1/targets") }
	eventually(t, "Prometheus answers", func() bool { return strings.Contains(targets(), "success") })
	c.expect(`PUT agent/service/register {"Name":"Web_1","Tags":["metrics"],"Meta":{"list":"a,b"},"Port":` + servePage(t, "answer 42\n") + `} => 200`)
	eventually(t, "the service is scraped", func() bool {
		return strings.Contains(fetch(t, "http://"+web+"/api/v1/query?query=answer"), `"job":"Web_1"`) &&
			strings.Contains(targets(), `"__meta_consul_service_metadata_list":"a,b"`)
	})
	c.expect("PUT agent/service/deregister/Web_1 => 200")
	eventually(t, "the target is dropped", func() bool { return strings.Contains(targets(), `"activeTargets":[]`) })
}

func TestConsulProvidersOfTraefik(t *testing.T) {
	requireAll(t)
	slot.Parallel(t)
	onOpenAndSecure(t, runTraefik)
}

func runTraefik(t *testing.T, member testEndpoint) {
	c, web := startConsulPort(t, member, ""), cluster.FreeAddr(t)
	c.expect("PUT kv/traefik/http/routers/k/rule Path(`/kv`) => 200")
	c.expect("PUT kv/traefik/http/routers/k/service web@consulcatalog => 200")
	launch(t, c.dir, nil, prereq.Installed(t, "traefik/bin/traefik"),
		"--global.checknewversion=false", "--global.sendanonymoususage=false",
		"--entrypoints.web.address="+web, "--providers.consul.endpoints="+c.addr,
		"--providers.consulcatalog.endpoint.address="+c.addr, "--providers.consulcatalog.watch=true", "--providers.consulcatalog.refreshinterval=1h")
	answers := func(path, want string) {
		t.Helper()
		eventually(t, path+" answers "+want, func() bool { return strings.Contains(fetch(t, "http://"+web+path), want) })
	}
	answers("/tag", "404")
	c.expect(`PUT agent/service/register {"Name":"web","Tags":["traefik.http.routers.t.rule=Path(\"/tag\")"],"Check":{"TTL":"1h","Status":"passing"},"Port":` +
		servePage(t, "hello") + `} => 200`)
	answers("/tag", "hello")
	answers("/kv", "hello")
	c.expect("PUT kv/traefik/http/routers/k/rule Path(`/moved`) => 200")
	answers("/moved", "hello")
	c.expect("PUT agent/check/fail/service:web => 200")
	answers("/tag", "404")
}

// consul-template runs against the agent's Consul API. The agent's built-in templates must produce
// the same output.
func TestConsulTemplateAndTheAgentRenderTheSame(t *testing.T) {
	requireAll(t)
	slot.Parallel(t)
	onOpenAndSecure(t, runConsulTemplate)
}

func runConsulTemplate(t *testing.T, member testEndpoint) {
	if member.home != "" { // the agent's templates read with its own roles
		member.administer(t, "muster ctl role add all --for viewer && muster ctl host-group grant fleet --role all")
	}
	source, err := filepath.Abs("testdata/consul/all.tmpl")
	if err != nil {
		t.Fatal(err)
	}
	c := startConsulPort(t, member, fmt.Sprintf("templates: [{source: %q, dest: ours}]", source))
	for _, call := range []string{
		`agent/service/register {"Name":"web","ID":"w2","Port":81,"Tags":["b","a"],"Meta":{"team":"search"}}`,
		`agent/service/register {"Name":"Db_1","Port":5432,"Check":{"TTL":"1h"}}`, "kv/app/limit 5", "kv/app/empty", "kv/app/db/host x",
	} {
		c.expect("PUT " + call + " => 200")
	}
	launch(t, c.dir, []string{"HOME=" + c.dir}, prereq.Installed(t, "consul-template"),
		"-consul-addr", c.addr, "-template", source+":theirs")
	var ours, theirs []byte
	defer func() { t.Logf("ours:\n%s\ntheirs:\n%s", ours, theirs) }()
	agreeOn := func(part string) {
		t.Helper()
		eventually(t, "both files are equal and have "+part, func() bool {
			ours, _ = os.ReadFile(filepath.Join(c.dir, "ours"))
			theirs, _ = os.ReadFile(filepath.Join(c.dir, "theirs"))
			return string(ours) == string(theirs) && strings.Contains(string(ours), part)
		})
	}
	agreeOn("limit=5")
	c.expect("PUT kv/app/limit 6 => 200")
	agreeOn("limit=6")
	c.expect(`PUT agent/service/register {"Name":"web","ID":"w1","Port":80,"Tags":["a"]} => 200`)
	agreeOn("a=2")
	c.expect("PUT agent/service/maintenance/w2?enable=true => 200")
	agreeOn("maintenance")
}

// The agent must make each call with the caller's identity. In this test the agent logs in as root,
// so a forbidden call would succeed if the agent used its own identity.
func TestConsulCallersActAsThemselves(t *testing.T) {
	slot.Parallel(t)
	member := startEndpoint(t, "secret")
	ctl := func(lines ...string) {
		t.Helper()
		for _, line := range lines {
			consulPort{t: t}.run(append([]string{muster, "ctl", "--endpoints", member.addr, "--user", "root:secret"}, strings.Fields(line)...)...)
		}
	}
	ctl("user add web:pw", "role add web", "user grant-role web web", "role grant-permission web readwrite app/ --prefix",
		"role grant-permission web readwrite /muster/v1/inst/default/web/ --prefix", "role grant-permission web readwrite /muster/v1/health/default/web/ --prefix")
	c := startConsulPort(t, member, "", "--user", "root:secret")
	for _, line := range []string{
		`PUT agent/service/register?token=root:secret {"Name":"db","Port":1,"Check":{"TTL":"1h"}} => 200`,
		`PUT agent/service/register {"Name":"web"} => 403 ACL not found`, "PUT kv/app/a => 403", "PUT kv/app/a?token=web:wrong => 403",
		"GET health/service/db => 403", "GET agent/services => 403", "GET kv/app/a => 403", "GET status/leader => 200 127",
		`PUT agent/service/register?token=web:pw {"Name":"web","Port":1} => 200`, `GET health/service/web?passing&token=web:pw => 200 "ID":"web"`,
		"PUT agent/service/deregister/db?token=web:pw => 403", "PUT agent/check/pass/service:db?token=web:pw => 403",
		"GET health/service/db?token=web:pw => 403 Permission denied", `GET agent/services?token=web:pw => 200 ^\{"web"`,
		"PUT kv/app/a?token=web:pw 1 => 200", "GET kv/app/a?raw&token=web:pw => 200 1", "PUT kv/app/a?flags=1&token=web:pw => 200 true",
		`GET kv/app?recurse&token=web:pw => 200 "Key":"app/a","Flags":1`,
		"PUT kv/other?token=web:pw => 403", "DELETE kv/?recurse&token=web:pw => 403", "DELETE kv/app/a?token=web:pw => 200",
	} {
		c.expect(line)
	}
	c.run(findConsul(t), "info", "-http-addr", c.addr)
	c.run(findConsul(t), "lock", "-http-addr", c.addr, "-token", "web:pw", "-child-exit-code", "app/job", "true")
	c = startConsulPort(t, member, "", "--user", "root:secret", "--node-name", "h2", "--default-user", "web", "--default-password-file", write(t, c.dir, "pw", "pw"))
	c.expect("PUT kv/app/a => 200")
	c.expect("PUT kv/other => 403")
	c.expect("GET health/service/web => 200")
	ctl("user revoke-role web web")
	c.expect("PUT kv/app/a => 403")
	c.expect("GET health/service/web => 403")
}

func TestConsulClientsAndTemplatesSeeALinkedDataCentre(t *testing.T) {
	slot.Parallel(t)
	us, eu := startEndpoint(t, ""), startEndpoint(t, "")
	here := startConsulPort(t, us, `templates: [{contents: '{{range service "web@eu"}}{{.Port}}{{end}}', dest: out}]`)
	there := startConsulPort(t, eu, "")
	here.run(muster, "ctl", "--endpoints", us.addr, "dc", "name", "us")
	launch(t, here.dir, nil, muster, "link", "eu", "--data-dir", "link", "--from", eu.addr, "--endpoints", us.addr)
	here.expect(`GET catalog/datacenters => 200 \["us","eu"\]`)
	here.expect(`GET health/service/web?dc=eu => 200 ^\[\]`)
	for _, port := range []string{"81", "82"} {
		r, err := http.Get("http://" + here.addr + "/v1/health/service/web?dc=eu")
		if err != nil {
			t.Fatal(err)
		}
		r.Body.Close()
		there.expect(`PUT agent/service/register {"Name":"web","Port":` + port + `} => 200`)
		here.expect("GET health/service/web?dc=eu&wait=2m&index=" + r.Header.Get("X-Consul-Index") + ` => 200 "Datacenter":"eu".*"Port":` + port)
		eventually(t, "the file has port "+port, func() bool {
			got, _ := os.ReadFile(filepath.Join(here.dir, "out"))
			return string(got) == port
		})
	}
	here.expect(`GET health/service/web?dc=us => 200 ^\[\]`)
}
