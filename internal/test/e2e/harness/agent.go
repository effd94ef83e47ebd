package harness

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
)

// An AgentHost runs an agent with all of its listeners enabled. The agent can be restarted with the
// binary of another release.
type AgentHost struct {
	Dir                     string // holds agent.yaml, the data directory and rendered files
	DNS, HTTP, Consul, Etcd string
	*Process
}

// NewAgentHost writes config to agent.yaml in dir, and chooses the listeners' addresses.
func NewAgentHost(t *testing.T, dir, config string) *AgentHost {
	t.Helper()
	if err := os.WriteFile(filepath.Join(dir, "agent.yaml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	loopback := func() string {
		_, port, _ := net.SplitHostPort(FreePort(t))
		return "127.0.0.1:" + port
	}
	return &AgentHost{Dir: dir, DNS: loopback(), HTTP: loopback(), Consul: loopback(), Etcd: loopback()}
}

// Start runs the agent from binary and waits until its control socket responds.
func (h *AgentHost) Start(t *testing.T, binary string, endpoints ...string) {
	t.Helper()
	p := Start(t, program.NewOutput(), h.Dir, nil, binary, "agent", "--config=agent.yaml", "--data-dir=agent",
		"--endpoints", strings.Join(endpoints, ","), "--dns-listen", h.DNS, "--http-listen", h.HTTP,
		"--consul-listen", h.Consul, "--etcd-listen", h.Etcd)
	h.Process = p
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of the agent %s:\n%s", binary, Tail(p.Log()))
		}
	})
	Eventually(t, "the agent has started", func() bool {
		return RunProgram(t, nil, "", binary, "agent", "status", "--data-dir", filepath.Join(h.Dir, "agent")).Code == 0
	})
}

// Stop sends SIGTERM to the agent, and waits until it exits.
func (h *AgentHost) Stop(t *testing.T) {
	t.Helper()
	h.Signal(t, syscall.SIGTERM)
	h.Wait(t, WaitTimeout)
}

// Rendered returns the contents of the file "out", or "" if it does not exist.
func (h *AgentHost) Rendered() string {
	text, _ := os.ReadFile(filepath.Join(h.Dir, "out"))
	return string(text)
}

// ClientAgent is an agent that serves etcd's API and HTTP. It keeps its addresses across restarts.
type ClientAgent struct {
	Etcd, HTTP string
	args       []string
	*Process
}

// StartClientAgent starts an agent that serves etcd's API and the HTTP API for c.
func StartClientAgent(t *testing.T, c *Cluster) *ClientAgent {
	t.Helper()
	a := &ClientAgent{Etcd: FreePort(t), HTTP: FreePort(t)}
	a.args = []string{
		"agent", "--data-dir", t.TempDir(), "--endpoints", strings.Join(c.Endpoints(), ","),
		"--host-record=false", // the test requires that no key or lease is left in the store
		"--etcd-listen", a.Etcd, "--http-listen", a.HTTP,
	}
	a.Start(t)
	return a
}

// Start starts the agent, with the same addresses each time.
func (a *ClientAgent) Start(t *testing.T) {
	t.Helper()
	a.Process = StartEndpoint(t, a.args...)
}

// StartMetered is like StartManaged for three members, and returns where they serve their metrics.
func StartMetered(t *testing.T) (c *ManagedCluster, metricsAddrs []string) {
	c = NewManaged(t)
	for i := range 3 {
		m := c.NewMember(t)
		join := "--init=" + m.Client
		if i > 0 {
			join = "--enroll-file=" + c.TokenFile(t, "--for=member")
		}
		metricsAddrs = append(metricsAddrs, FreePort(t))
		c.Launch(t, m, append(ListenFlags(m), join, "--listen-metrics-urls=http://"+metricsAddrs[i])...)
		m.AwaitReady(t)
	}
	return c, metricsAddrs
}

// StartGRPCProxy returns the address of a new grpc-proxy.
func StartGRPCProxy(t *testing.T, args ...string) string {
	t.Helper()
	addr, metrics := FreePort(t), FreePort(t)
	args = append([]string{"grpc-proxy", "start", "--listen-addr", addr, "--metrics-addr", metrics}, args...)
	Start(t, program.NewOutput(), "", nil, Muster, args...).Await(t, WaitTimeout, "is ready")
	return addr
}

// StartEndpoint runs a muster command that serves etcd's API as a proxy, and waits until it is
// ready.
func StartEndpoint(t *testing.T, args ...string) *Process {
	t.Helper()
	p := Start(t, program.NewOutput(), t.TempDir(), nil, Muster, args...)
	p.Await(t, WaitTimeout, "agent is ready")
	t.Cleanup(func() { RequireNoTrace(t, "the etcd endpoint", p.Log()) })
	return p
}
