package e2e

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/testutil/program"
)

// An enrolledHost runs an agent that is given no endpoints.
type enrolledHost struct{ *agentHost }

// hostWithWeb is the configuration of a host with one instance of web.
const hostWithWeb = "node-addr: 10.0.0.7\nservices: [{name: web, ports: {http: 80}}]\n"

func newEnrolledHost(t *testing.T, config string) enrolledHost {
	t.Helper()
	return enrolledHost{newAgentHost(t, t.TempDir(), config)}
}

func (h enrolledHost) path(name string) string { return filepath.Join(h.dir, name) }

func (h enrolledHost) write(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(h.path(name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (h enrolledHost) args(args ...string) []string {
	return slices.Concat([]string{
		"agent", "--config", h.path("agent.yaml"), "--data-dir", h.path("agent"),
		"--dns-listen", h.dns, "--http-listen", h.http, "--consul-listen", h.consul, "--etcd-listen", h.etcd,
	}, args)
}

// launch starts the agent without waiting for it.
func (h enrolledHost) launch(t *testing.T, env []string, args ...string) {
	t.Helper()
	p := start(t, program.NewOutput(), h.dir, env, muster, h.args(args...)...)
	h.process = p
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of the agent:\n%s", tail(p.Log()))
		}
	})
}

func (h enrolledHost) run(t *testing.T, env []string, args ...string) {
	t.Helper()
	h.launch(t, env, args...)
	h.Await(t, waitTimeout, "agent is ready")
}

// control runs a subcommand of `muster agent`, and returns its output.
func (h enrolledHost) control(t *testing.T, args ...string) string {
	t.Helper()
	r := runProgram(t, nil, "", muster, slices.Concat([]string{"agent"}, args, []string{"--data-dir", h.path("agent")})...)
	if r.code != 0 {
		t.Fatalf("agent %s: exit code %d\n%s%s", args, r.code, r.stdout, r.stderr)
	}
	return r.stdout
}

func (h enrolledHost) awaitStatus(t *testing.T, text string) {
	t.Helper()
	eventually(t, "the status has "+text, func() bool { return strings.Contains(h.control(t, "status"), text) })
}

// refuses checks that the agent exits with an error that contains want.
func (h enrolledHost) refuses(t *testing.T, want string, args ...string) {
	t.Helper()
	if r := runProgram(t, nil, "", muster, h.args(args...)...); r.code == 0 || !strings.Contains(r.stderr, want) {
		t.Errorf("%q: got exit code %d and %s\nwant %q", args, r.code, r.stderr, want)
	}
}

func wantText(t *testing.T, text string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing from:\n%s", want, text)
		}
	}
}

func expiryMetric(use string) string {
	return fmt.Sprintf("muster_certificate_expiry_timestamp_seconds{use=%q}", use)
}

func TestAnEnrolledAgentNeedsItsTokenOnlyOnce(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	m := c.Members[0]
	token := c.Token(t, "--for=agent", "--name=web-1", "--services=web,*.shop")
	h := newEnrolledHost(t, hostWithWeb+"templates: [{source: in, dest: out}]\n")
	h.write(t, "in", `token [{{env "MUSTER_ENROLL_TOKEN"}}] of {{len (service "web")}}`)
	h.run(t, []string{"MUSTER_ENROLL_TOKEN=" + token})
	awaitAddresses(t, h.dns, "web-1-web.web.default.svc.muster.internal", "10.0.0.7")
	eventually(t, "the template has no token", func() bool { return h.rendered() == "token [] of 1" })
	status := h.control(t, "status")
	wantText(t, status, "agent:web-1; services: web,*.shop; certificate until 2", m.URL(m.Client), "ca until 2")
	wantText(t, mustRequest(t, "", "GET", h.http+"/metrics", ""), expiryMetric("client"), expiryMetric("ca"))
	if strings.Contains(status+h.Log(), token[len(token)/3:][:20]) {
		t.Error("the status or the log has the token")
	}
	wantText(t, h.control(t, "maintenance", "on"), "web-1: maintenance")
	h.control(t, "maintenance", "off")
	h.control(t, "reload")
	awaitAddresses(t, h.dns, webName, "10.0.0.7")
	h.stop(t)
	m.Stop(t)

	h.refuses(t, `this host is enrolled as "web-1"`, "--node-name=other")

	// The certificate has expired, the token file is gone, and no member runs.
	c.Env = []string{certclock.Variable + "=9600h"}
	h.run(t, c.Env, "--enroll-file=missing")
	awaitAddresses(t, h.dns, webName, "10.0.0.7")
	h.awaitStatus(t, "expired at")
	c.Launch(t, m)
	h.write(t, "agent.yaml", "node-addr: 10.0.0.8\nservices: [{name: web, ports: {http: 80}}]\ntemplates: []\n")
	h.control(t, "reload")
	awaitAddresses(t, h.dns, webName, "10.0.0.8")
}

func TestAFailedFirstStartKeepsTheToken(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	m := c.Members[0]
	token := "--enroll-file=" + c.TokenFile(t, "--for=agent", "--name=web-1")
	h := newEnrolledHost(t, hostWithWeb)
	busy := must[net.Listener](t)(net.Listen("tcp", freePort(t)))
	defer busy.Close()
	h.write(t, "empty", "\n")
	h.refuses(t, "--metrics-listen: ", token, "--metrics-listen", busy.Addr().String())
	h.refuses(t, `the token is for node "web-1"`, token, "--node-name=web-2")
	h.refuses(t, "does not use TLS", token, "--endpoints=http://"+m.Client)
	h.refuses(t, "--default-password-file", token, "--default-user=app", "--default-password-file", h.path("missing"))
	h.refuses(t, "is empty", "--enroll-file", h.path("empty"))
	h.refuses(t, "created with --for member", "--enroll-file", c.TokenFile(t, "--for=member"))
	revoked := c.Token(t, "--for=agent")
	c.Ctl(t, "token", "revoke", revoked)
	h.write(t, "revoked", revoked)
	h.refuses(t, "revoked", "--enroll-file", h.path("revoked"), "--node-name=web-2")
	if _, err := os.Stat(h.path("agent/identity")); err == nil {
		t.Error("a refused start left an identity directory")
	}

	m.Stop(t)
	h.launch(t, nil, token)
	h.Await(t, waitTimeout, "connection refused")
	h.Signal(t, syscall.SIGTERM)
	if state := h.Wait(t, waitTimeout); !state.Success() {
		t.Errorf("a signal ended the wait with %v", state)
	}
	h.launch(t, nil, token)
	c.Launch(t, m)
	awaitAddresses(t, h.dns, webName, "10.0.0.7")
	newEnrolledHost(t, "").refuses(t, "cannot enroll as agent:web-1", token)
}

func TestARevokedAgentServesItsCopyUntilItGetsANewToken(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	other := newEnrolledHost(t, "node-name: db-1\nnode-addr: 10.0.0.2\nservices: [{name: db, ports: {sql: 5432}}]\n")
	other.run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent"))
	h := newEnrolledHost(t, hostWithWeb+"node-name: web-1\nenroll-file: token\n")
	h.write(t, "token", c.Token(t, "--for=agent", "--uses=5", "--services=web"))
	h.run(t, nil)
	awaitAddresses(t, h.dns, webName, "10.0.0.7")
	awaitAddresses(t, h.dns, "db.svc.muster.internal", "10.0.0.2")

	for i, resume := range []func(){func() { h.control(t, "reload") }, func() { h.stop(t); h.run(t, nil) }} {
		c.Ctl(t, "node", "revoke", "web-1")
		revoked := time.Now()
		eventually(t, "the member has closed the agent's connection", func() bool {
			return strings.Count(c.Members[0].Log(), `"first-user":"agent:web-1"`) > i
		})
		if took := time.Since(revoked); took > 2*time.Second {
			t.Errorf("the agent kept its access for %v", took)
		}
		// The agent learns the reason with its next TLS handshake, which may have to wait its turn.
		eventually(t, "the agent's watch has ended", func() bool {
			return !strings.Contains(mustRequest(t, "", "GET", h.http+"/metrics", ""), "\nmuster_agent_copy_age_seconds 0\n")
		})
		h.awaitStatus(t, "not updated: the identity was revoked")
		address := fmt.Sprintf("10.0.1.%d", i)
		h.write(t, "agent.yaml", strings.Replace(hostWithWeb, "10.0.0.7", address, 1)+"node-name: web-1\nenroll-file: token\n")
		h.control(t, "reload") // the token in the file must not undo the revocation
		h.awaitStatus(t, "agent:web-1 was revoked")
		mustRequest(t, "", "GET", h.http+"/readyz", "")
		awaitAddresses(t, h.dns, "db.svc.muster.internal", "10.0.0.2")
		if listed := c.Ctl(t, "get", "/muster/v1/inst/", "--prefix"); strings.Contains(listed, address) {
			t.Errorf("the revoked agent wrote %s", listed)
		}

		h.write(t, "token", string(read(t, c.AdvisedToken(t, h.control(t, "status")))))
		resume()
		awaitAddresses(t, h.dns, webName, address)
		eventually(t, "the problem has ended", func() bool { return !strings.Contains(h.control(t, "status"), "was revoked") })
		wantText(t, c.Ctl(t, "identity", "list", "--kind=agent"), "services=web")
	}
}

func TestAHostSwitchesToAnIdentityWithoutAGap(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	m := c.Members[0]
	c.Ctl(t, "role", "add", "hosts")
	c.Ctl(t, "role", "grant-permission", "hosts", "readwrite", "/muster/", "--prefix")
	c.Ctl(t, "user", "add", "host:secret")
	c.Ctl(t, "user", "grant-role", "host", "hosts")
	h := newEnrolledHost(t, hostWithWeb+"node-name: web-1\n")
	old := []string{"--endpoints", m.Client, "--cacert", filepath.Join(c.Profile("default"), "ca.crt"), "--user=host:secret", "--enroll-file=token"}

	// A refused token leaves the old credentials in use.
	token := c.Token(t, "--for=agent")
	c.Ctl(t, "token", "revoke", token)
	h.write(t, "token", token)
	h.run(t, nil, old...)
	awaitAddresses(t, h.dns, webName, "10.0.0.7")
	wantText(t, h.control(t, "status"), "user host", "the agent uses its earlier credentials", "ca until 2")
	c.Ctl(t, "service", "drain", "web/web-1-web", "--for=1h")
	awaitAddresses(t, h.dns, webName)
	stored := func() string {
		fields := c.Ctl(t, "get", "/muster/v1/inst/", "--prefix", "-w", "fields")
		return fmt.Sprint(slices.DeleteFunc(strings.Split(fields, "\n"), func(line string) bool {
			return !strings.HasPrefix(line, `"Key"`) && !strings.HasPrefix(line, `"CreateRevision"`)
		}))
	}
	before := stored()
	wantText(t, before, "web-1-web", "CreateRevision")

	h.stop(t)
	c.Ctl(t, "user", "delete", "host")
	h.write(t, "token", c.Token(t, "--for=agent", "--services=web"))
	h.run(t, nil, old...)
	wantText(t, h.Log(), "are ignored")
	h.awaitStatus(t, "1 registered")
	wantText(t, h.control(t, "status"), "user agent:web-1")
	if after := stored(); after != before {
		t.Errorf("the instance was %s, and is now %s", before, after)
	}
	awaitAddresses(t, h.dns, webName)
	c.Ctl(t, "service", "resume", "web/web-1-web")
	awaitAddresses(t, h.dns, webName, "10.0.0.7")
}

func TestACopyOfAnIdentityIsDetected(t *testing.T) {
	t.Parallel()
	const ttl = "--lease-ttl=6s" // a copy is detected by the renewal of the other lease
	h := newEnrolledHost(t, hostWithWeb)
	h.run(t, nil, ttl, "--enroll-file", startManaged(t, 1).TokenFile(t, "--for=agent", "--name=web-1"))
	awaitAddresses(t, h.dns, webName, "10.0.0.7")

	clone := newEnrolledHost(t, strings.Replace(hostWithWeb, "10.0.0.7", "10.0.0.9", 1))
	if err := os.CopyFS(clone.path("agent/identity"), os.DirFS(h.path("agent/identity"))); err != nil {
		t.Fatal(err)
	}
	runProgram(t, nil, "", "chmod", "-R", "go=", clone.path("agent"))
	clone.run(t, nil, ttl)
	clone.awaitStatus(t, "on the copy, delete")
}

func TestStandaloneDaemonsReportManualCertificates(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	ca, cert, key := filepath.Join(c.Profile("default"), "ca.crt"), filepath.Join(c.Profile("default"), "client.crt"), filepath.Join(c.Profile("default"), "client.key")
	expiry := fmt.Sprintf("%s %v\n", expiryMetric("client"), float64(profileTLS(t, c.Profile("default")).Certificates[0].Leaf.NotAfter.Unix()))
	empty := newEnrolledHost(t, "node: {name: web-1}\nservices: []\n")
	for _, command := range [][]string{
		{"dns", "--listen", freePort(t), "--metrics-listen"},
		{"registrar", "--config", empty.path("agent.yaml"), "--metrics-listen"},
		{"grpc-proxy", "start", "--listen-addr", freePort(t), "--metrics-addr"},
	} {
		metrics := freePort(t)
		p := start(t, program.NewOutput(), "", nil, muster, append(command, metrics, "--endpoints", c.Members[0].Client, "--cacert", ca, "--cert", cert, "--key", key)...)
		p.Await(t, waitTimeout, "client until 2")
		wantText(t, mustRequest(t, "", "GET", metrics+"/metrics", ""), expiry, expiryMetric("ca"))
	}
}

// The leader removes the instances that were last written with a revoked key.
func TestAHostThatEnrollsAgainRewritesItsInstances(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	h := newEnrolledHost(t, hostWithWeb+"node-name: web-1\nenroll-file: token\nlease-ttl: 1h\n")
	h.write(t, "token", c.Token(t, "--for=agent"))
	h.run(t, nil)
	awaitAddresses(t, h.dns, webName, "10.0.0.7")
	revision := func() string {
		_, rest, _ := strings.Cut(c.Ctl(t, "get", "/muster/v1/inst/", "--prefix", "-w", "fields"), `"ModRevision" : `)
		rev, _, _ := strings.Cut(rest, "\n")
		return rev
	}
	for _, resume := range []func(){func() { h.control(t, "reload") }, func() { h.stop(t); h.run(t, nil) }} {
		before := revision()
		c.Ctl(t, "node", "revoke", "web-1")
		h.write(t, "token", c.Token(t, "--for=agent", "--name=web-1"))
		resume()
		eventually(t, "the instance was written again", func() bool { now := revision(); return now != "" && now != before })
	}
}
