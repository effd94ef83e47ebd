package harness

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
)

// A ConfinedHost is an agent of a managed cluster. Its lease outlasts any test.
type ConfinedHost struct {
	*AgentHost
	Node string
}

// NewConfinedHost returns a host with the given name and services. Its agent has not been started.
func NewConfinedHost(t *testing.T, node, services string) *ConfinedHost {
	t.Helper()
	h := &ConfinedHost{NewAgentHost(t, t.TempDir(), ""), node}
	h.Configure(t, services)
	return h
}

// Configure writes the agent's configuration, with services as the items of a YAML list.
func (h *ConfinedHost) Configure(t *testing.T, services string) {
	t.Helper()
	config := fmt.Sprintf("node: {name: %s, addr: 127.0.0.1}\nlease: {ttl: 1h}\ndrain: {delay: 0s}\nservices: [%s]\n",
		h.Node, services)
	if err := os.WriteFile(filepath.Join(h.Dir, "agent.yaml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
}

// Launch starts the agent without waiting for it. The flags in args give it access to the cluster.
func (h *ConfinedHost) Launch(t *testing.T, args ...string) {
	t.Helper()
	p := Start(t, program.NewOutput(), h.Dir, HomeEnv(h.Dir), Muster, slices.Concat([]string{
		"agent", "--config=agent.yaml", "--data-dir=agent", "--log-level=debug",
		"--dns-listen", h.DNS, "--http-listen", h.HTTP, "--consul-listen", h.Consul, "--etcd-listen", h.Etcd,
	}, args)...)
	h.Process = p
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of the agent %s:\n%s", h.Node, Tail(p.Log()))
		}
	})
}

// Control runs a subcommand of `muster agent`.
func (h *ConfinedHost) Control(t *testing.T, args ...string) Result {
	t.Helper()
	return RunProgram(t, HomeEnv(h.Dir), "", Muster,
		slices.Concat([]string{"agent"}, args, []string{"--data-dir", filepath.Join(h.Dir, "agent")})...)
}

// MustControl is like Control, but requires success.
func (h *ConfinedHost) MustControl(t *testing.T, args ...string) {
	t.Helper()
	if r := h.Control(t, args...); r.Code != 0 {
		t.Fatalf("agent %v: %s%s", args, r.Stdout, r.Stderr)
	}
}

// AwaitStatus waits until the agent's status contains all of texts.
func (h *ConfinedHost) AwaitStatus(t *testing.T, texts ...string) {
	t.Helper()
	Eventually(t, fmt.Sprintf("the status of %s has %q", h.Node, texts), func() bool {
		status := h.Control(t, "status").Stdout
		return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(status, text) })
	})
}

// Identity returns a configuration with the agent's current certificate.
func (h *ConfinedHost) Identity(t *testing.T) *tls.Config {
	t.Helper()
	return ProfileTLS(t, filepath.Join(h.Dir, "agent", "identity"))
}
