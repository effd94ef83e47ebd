package agent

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
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAnEnrolledAgentNeedsItsTokenOnlyOnce(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	m := c.Members[0]
	token := c.Token(t, "--for=agent", "--name=web-1", "--services=web,*.shop")
	h := harness.NewEnrolledHost(t, harness.HostWithWeb+"templates: [{source: in, dest: out}]\n")
	h.Write(t, "in", `token [{{env "MUSTER_ENROLL_TOKEN"}}] of {{len (service "web")}}`)
	h.Run(t, []string{"MUSTER_ENROLL_TOKEN=" + token})
	harness.AwaitAddresses(t, h.DNS, "web-1-web.web.default.svc.muster.internal", "10.0.0.7")
	harness.Eventually(t, "the template has no token", func() bool { return h.Rendered() == "token [] of 1" })
	status := h.Control(t, "status")
	harness.WantText(t, status, "agent:web-1; services: web,*.shop; certificate until 2", m.URL(m.Client), "ca until 2")
	harness.WantText(t, harness.MustRequest(t, "", "GET", h.HTTP+"/metrics", ""),
		harness.ExpiryMetric("client"), harness.ExpiryMetric("ca"))
	if strings.Contains(status+h.Log(), token[len(token)/3:][:20]) {
		t.Error("the status or the log has the token")
	}
	harness.WantText(t, h.Control(t, "maintenance", "on"), "web-1: maintenance")
	h.Control(t, "maintenance", "off")
	h.Control(t, "reload")
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")
	h.Stop(t)
	m.Stop(t)

	h.Refuses(t, `this host is enrolled as "web-1"`, "--node-name=other")

	// The certificate has expired, the token file is gone, and no member runs.
	c.Env = []string{certclock.Variable + "=9600h"}
	h.Run(t, c.Env, "--enroll-file=missing")
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")
	h.AwaitStatus(t, "expired at")
	c.Launch(t, m)
	h.Write(t, "agent.yaml", "node-addr: 10.0.0.8\nservices: [{name: web, ports: {http: 80}}]\ntemplates: []\n")
	h.Control(t, "reload")
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.8")
}

func TestAFailedFirstStartKeepsTheToken(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	m := c.Members[0]
	token := "--enroll-file=" + c.TokenFile(t, "--for=agent", "--name=web-1")
	h := harness.NewEnrolledHost(t, harness.HostWithWeb)
	busy := harness.Must[net.Listener](t)(net.Listen("tcp", harness.FreePort(t)))
	defer busy.Close()
	h.Write(t, "empty", "\n")
	h.Refuses(t, "--metrics-listen: ", token, "--metrics-listen", busy.Addr().String())
	h.Refuses(t, `the token is for node "web-1"`, token, "--node-name=web-2")
	h.Refuses(t, "does not use TLS", token, "--endpoints=http://"+m.Client)
	h.Refuses(t, "--default-password-file", token, "--default-user=app", "--default-password-file", h.Path("missing"))
	h.Refuses(t, "is empty", "--enroll-file", h.Path("empty"))
	h.Refuses(t, "created with --for member", "--enroll-file", c.TokenFile(t, "--for=member"))
	revoked := c.Token(t, "--for=agent")
	c.Ctl(t, "token", "revoke", revoked)
	h.Write(t, "revoked", revoked)
	h.Refuses(t, "revoked", "--enroll-file", h.Path("revoked"), "--node-name=web-2")
	if _, err := os.Stat(h.Path("agent/identity")); err == nil {
		t.Error("a refused start left an identity directory")
	}

	m.Stop(t)
	h.Launch(t, nil, token)
	h.Await(t, harness.WaitTimeout, "connection refused")
	h.Signal(t, syscall.SIGTERM)
	if state := h.Wait(t, harness.WaitTimeout); !state.Success() {
		t.Errorf("a signal ended the wait with %v", state)
	}
	h.Launch(t, nil, token)
	c.Launch(t, m)
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")
	harness.NewEnrolledHost(t, "").Refuses(t, "cannot enroll as agent:web-1", token)
}

func TestARevokedAgentServesItsCopyUntilItGetsANewToken(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	other := harness.NewEnrolledHost(t,
		"node-name: db-1\nnode-addr: 10.0.0.2\nservices: [{name: db, ports: {sql: 5432}}]\n")
	other.Run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent"))
	h := harness.NewEnrolledHost(t, harness.HostWithWeb+"node-name: web-1\nenroll-file: token\n")
	h.Write(t, "token", c.Token(t, "--for=agent", "--uses=5", "--services=web"))
	h.Run(t, nil)
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")
	harness.AwaitAddresses(t, h.DNS, "db.svc.muster.internal", "10.0.0.2")

	for i, resume := range []func(){func() { h.Control(t, "reload") }, func() { h.Stop(t); h.Run(t, nil) }} {
		c.Ctl(t, "node", "revoke", "web-1", "--keep-token")
		revoked := time.Now()
		harness.Eventually(t, "the member has closed the agent's connection", func() bool {
			return strings.Count(c.Members[0].Log(), `"first-user":"agent:web-1"`) > i
		})
		if took := time.Since(revoked); took > 2*time.Second {
			t.Errorf("the agent kept its access for %v", took)
		}
		// The agent learns the reason with its next TLS handshake, which may have to wait its turn.
		harness.Eventually(t, "the agent's watch has ended", func() bool {
			return !strings.Contains(harness.MustRequest(t, "", "GET", h.HTTP+"/metrics", ""),
				"\nmuster_agent_copy_age_seconds 0\n")
		})
		h.AwaitStatus(t, "not updated: the identity was revoked")
		address := fmt.Sprintf("10.0.1.%d", i)
		h.Write(t, "agent.yaml",
			strings.Replace(harness.HostWithWeb, "10.0.0.7", address, 1)+"node-name: web-1\nenroll-file: token\n")
		h.Control(t, "reload") // the token in the file must not undo the revocation
		h.AwaitStatus(t, "agent:web-1 was revoked")
		harness.MustRequest(t, "", "GET", h.HTTP+"/readyz", "")
		harness.AwaitAddresses(t, h.DNS, "db.svc.muster.internal", "10.0.0.2")
		if listed := c.Ctl(t, "get", "/muster/v1/inst/", "--prefix"); strings.Contains(listed, address) {
			t.Errorf("the revoked agent wrote %s", listed)
		}

		h.Write(t, "token", string(harness.Read(t, c.AdvisedToken(t, h.Control(t, "status")))))
		resume()
		harness.AwaitAddresses(t, h.DNS, harness.WebName, address)
		harness.Eventually(t, "the problem has ended", func() bool {
			return !strings.Contains(h.Control(t, "status"), "was revoked")
		})
		harness.WantText(t, c.Ctl(t, "identity", "list", "--kind=agent"), "services=web")
	}
}

func TestAHostSwitchesToAnIdentityWithoutAGap(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	m := c.Members[0]
	c.Ctl(t, "role", "add", "hosts")
	c.Ctl(t, "role", "grant-permission", "hosts", "readwrite", "/muster/", "--prefix")
	c.Ctl(t, "user", "add", "host:secret")
	c.Ctl(t, "user", "grant-role", "host", "hosts")
	h := harness.NewEnrolledHost(t, harness.HostWithWeb+"node-name: web-1\n")
	old := []string{"--endpoints", m.Client, "--cacert", filepath.Join(c.Profile("default"), "ca.crt"), "--user=host:secret", "--enroll-file=token"}

	// A refused token leaves the old credentials in use.
	token := c.Token(t, "--for=agent")
	c.Ctl(t, "token", "revoke", token)
	h.Write(t, "token", token)
	h.Run(t, nil, old...)
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")
	harness.WantText(t, h.Control(t, "status"), "user host", "the agent uses its earlier credentials", "ca until 2")
	c.Ctl(t, "service", "drain", "web/web-1-web", "--for=1h")
	harness.AwaitAddresses(t, h.DNS, harness.WebName)
	stored := func() string {
		fields := c.Ctl(t, "get", "/muster/v1/inst/", "--prefix", "-w", "fields")
		return fmt.Sprint(slices.DeleteFunc(strings.Split(fields, "\n"), func(line string) bool {
			return !strings.HasPrefix(line, `"Key"`) && !strings.HasPrefix(line, `"CreateRevision"`)
		}))
	}
	before := stored()
	harness.WantText(t, before, "web-1-web", "CreateRevision")

	h.Stop(t)
	c.Ctl(t, "user", "delete", "host")
	h.Write(t, "token", c.Token(t, "--for=agent", "--services=web"))
	h.Run(t, nil, old...)
	harness.WantText(t, h.Log(), "are ignored")
	h.AwaitStatus(t, "1 registered")
	harness.WantText(t, h.Control(t, "status"), "user agent:web-1")
	if after := stored(); after != before {
		t.Errorf("the instance was %s, and is now %s", before, after)
	}
	harness.AwaitAddresses(t, h.DNS, harness.WebName)
	c.Ctl(t, "service", "resume", "web/web-1-web")
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")
}

func TestACopyOfAnIdentityIsDetected(t *testing.T) {
	slot.Parallel(t)
	const ttl = "--lease-ttl=6s" // a copy is detected by the renewal of the other lease
	h := harness.NewEnrolledHost(t, harness.HostWithWeb)
	h.Run(t, nil, ttl, "--enroll-file", harness.StartManaged(t, 1).TokenFile(t, "--for=agent", "--name=web-1"))
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")

	clone := harness.NewEnrolledHost(t, strings.Replace(harness.HostWithWeb, "10.0.0.7", "10.0.0.9", 1))
	if err := os.CopyFS(clone.Path("agent/identity"), os.DirFS(h.Path("agent/identity"))); err != nil {
		t.Fatal(err)
	}
	harness.RunProgram(t, nil, "", "chmod", "-R", "go=", clone.Path("agent"))
	clone.Run(t, nil, ttl)
	clone.AwaitStatus(t, "on the copy, delete")
}

func TestStandaloneDaemonsReportManualCertificates(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	ca, cert, key := filepath.Join(c.Profile("default"), "ca.crt"), filepath.Join(c.Profile("default"), "client.crt"), filepath.Join(c.Profile("default"), "client.key")
	expiry := fmt.Sprintf("%s %v\n", harness.ExpiryMetric("client"),
		float64(harness.ProfileTLS(t, c.Profile("default")).Certificates[0].Leaf.NotAfter.Unix()))
	empty := harness.NewEnrolledHost(t, "node: {name: web-1}\nservices: []\n")
	for _, command := range [][]string{
		{"dns", "--listen", harness.FreePort(t), "--metrics-listen"},
		{"registrar", "--config", empty.Path("agent.yaml"), "--metrics-listen"},
		{"grpc-proxy", "start", "--listen-addr", harness.FreePort(t), "--metrics-addr"},
	} {
		metrics := harness.FreePort(t)
		p := harness.Start(t, program.NewOutput(), "", nil, harness.Muster, append(command, metrics, "--endpoints",
			c.Members[0].Client, "--cacert", ca, "--cert", cert, "--key", key)...)
		p.Await(t, harness.WaitTimeout, "client until 2")
		harness.WantText(t, harness.MustRequest(t, "", "GET", metrics+"/metrics", ""),
			expiry, harness.ExpiryMetric("ca"))
	}
}

// The leader removes the instances that were last written with a revoked key.
func TestAHostThatEnrollsAgainRewritesItsInstances(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	h := harness.NewEnrolledHost(t, harness.HostWithWeb+"node-name: web-1\nenroll-file: token\nlease-ttl: 1h\n")
	h.Write(t, "token", c.Token(t, "--for=agent"))
	h.Run(t, nil)
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")
	revision := func() string {
		_, rest, _ := strings.Cut(c.Ctl(t, "get", "/muster/v1/inst/", "--prefix", "-w", "fields"), `"ModRevision" : `)
		rev, _, _ := strings.Cut(rest, "\n")
		return rev
	}
	for _, resume := range []func(){func() { h.Control(t, "reload") }, func() { h.Stop(t); h.Run(t, nil) }} {
		before := revision()
		c.Ctl(t, "node", "revoke", "web-1")
		h.Write(t, "token", c.Token(t, "--for=agent", "--name=web-1"))
		resume()
		harness.Eventually(t, "the instance was written again", func() bool {
			now := revision()
			return now != "" && now != before
		})
	}
}
