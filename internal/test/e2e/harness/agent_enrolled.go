package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
)

// An EnrolledHost runs an agent that is given no endpoints.
type EnrolledHost struct{ *AgentHost }

// HostWithWeb is the configuration of a host with one instance of web.
const HostWithWeb = "node-addr: 10.0.0.7\nservices: [{name: web, ports: {http: 80}}]\n"

// NewEnrolledHost returns a host with the given agent.yaml. Its agent has not been started.
func NewEnrolledHost(t *testing.T, config string) EnrolledHost {
	t.Helper()
	return EnrolledHost{NewAgentHost(t, t.TempDir(), config)}
}

// Path returns the path of a file in the host's directory.
func (h EnrolledHost) Path(name string) string { return filepath.Join(h.Dir, name) }

// Write writes a file in the host's directory.
func (h EnrolledHost) Write(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(h.Path(name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (h EnrolledHost) args(args ...string) []string {
	return slices.Concat([]string{
		"agent", "--config", h.Path("agent.yaml"), "--data-dir", h.Path("agent"),
		"--dns-listen", h.DNS, "--http-listen", h.HTTP, "--consul-listen", h.Consul, "--etcd-listen", h.Etcd,
	}, args)
}

// Launch starts the agent without waiting for it.
func (h EnrolledHost) Launch(t *testing.T, env []string, args ...string) {
	t.Helper()
	p := Start(t, program.NewOutput(), h.Dir, env, Muster, h.args(args...)...)
	h.Process = p
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of the agent:\n%s", Tail(p.Log()))
		}
	})
}

// Run is like Launch, but waits until the agent is ready.
func (h EnrolledHost) Run(t *testing.T, env []string, args ...string) {
	t.Helper()
	h.Launch(t, env, args...)
	h.Await(t, WaitTimeout, "agent is ready")
}

// Control runs a subcommand of `muster agent`, and returns its output.
func (h EnrolledHost) Control(t *testing.T, args ...string) string {
	t.Helper()
	r := RunProgram(t, nil, "", Muster,
		slices.Concat([]string{"agent"}, args, []string{"--data-dir", h.Path("agent")})...)
	if r.Code != 0 {
		t.Fatalf("agent %s: exit code %d\n%s%s", args, r.Code, r.Stdout, r.Stderr)
	}
	return r.Stdout
}

// AwaitStatus waits until the agent's status contains text.
func (h EnrolledHost) AwaitStatus(t *testing.T, text string) {
	t.Helper()
	Eventually(t, "the status has "+text, func() bool { return strings.Contains(h.Control(t, "status"), text) })
}

// Refuses checks that the agent exits with an error that contains want.
func (h EnrolledHost) Refuses(t *testing.T, want string, args ...string) {
	t.Helper()
	if r := RunProgram(t, nil, "", Muster, h.args(args...)...); r.Code == 0 || !strings.Contains(r.Stderr, want) {
		t.Errorf("%q: got exit code %d and %s\nwant %q", args, r.Code, r.Stderr, want)
	}
}

// StartShop returns a cluster and the running host h1 in the group shop, which has no local roles
// yet. The role shop may write shop/, and register web and pay. The agent may also read conf/.
func StartShop(t *testing.T) (*ManagedCluster, EnrolledHost) {
	t.Helper()
	c := StartManaged(t, 1)
	c.Run(t, "role add shop --for app --services web,pay", "role add conf --for viewer --prefix conf/ --prefix shop/",
		"put conf/secret s", "put shop/k v", "host-group add shop --services web,db --role conf")
	h := NewEnrolledHost(t, HostWithWeb+"node-name: h1\netcd-prefixes: [shop/, conf/]\nhost-whitelist: ['*']\n")
	h.Run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent", "--group=shop"))
	AwaitAddresses(t, h.DNS, WebName, "10.0.0.7")
	return c, h
}

// LaunchEphemeral starts a new machine that serves web at an address.
func LaunchEphemeral(t *testing.T, token, name, address string) EnrolledHost {
	t.Helper()
	h := NewEnrolledHost(t,
		fmt.Sprintf("node-name: %s\nnode-addr: %s\nlease-ttl: 3s\ndrain: {delay: 0s}\nservices: [{name: web, ports: "+
			"{http: 80}}]\n", name, address))
	h.Launch(t, nil, "--enroll-file", token)
	return h
}
