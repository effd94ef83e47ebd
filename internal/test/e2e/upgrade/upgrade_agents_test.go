package upgrade

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

// upgradeAgent is an agent that runs while the members are upgraded or rolled back. It registers
// one instance of the service "api", with a TTL check.
type upgradeAgent struct {
	*harness.AgentHost
	node, addr, binary string
}

const upgradeAgentConfig = `
node: {name: %s, addr: %s}
etcd-prefixes: [config/]
services: [{name: api, ports: {http: 80}, checks: [{ttl: 1h}]}]
templates: [{dest: out, contents: '{{range service "api"}}{{.Address}} {{end}}{{keyOrDefault "config/round" ""}}'}]
`

// startAgents starts an agent of the current version, and one of the earlier release.
func (u *upgrade) startAgents(t *testing.T) {
	t.Helper()
	for i, binary := range []string{harness.Muster, u.old} {
		a := &upgradeAgent{node: fmt.Sprint("agent", i+1), addr: fmt.Sprint("10.0.1.", i+1), binary: binary}
		a.AgentHost = harness.NewAgentHost(t, t.TempDir(), fmt.Sprintf(upgradeAgentConfig, a.node, a.addr))
		a.Start(t, binary, u.Endpoints()...)
		a.report(t, "passing")
		u.agents = append(u.agents, a)
	}
	u.checkAgents(t)
}

func (a *upgradeAgent) report(t *testing.T, status string) {
	t.Helper()
	harness.MustRequest(t, "", "PUT", a.HTTP+"/v1/agent/services/"+a.node+"-api/checks/ttl",
		fmt.Sprintf(`{"status": %q}`, status))
}

// checkAgents makes each agent's instance fail and then pass again, and checks that all agents
// report the changes, and that the earlier release's DNS server resolves the result.
func (u *upgrade) checkAgents(t *testing.T) {
	t.Helper()
	addrs := func(except *upgradeAgent) (addrs []string) {
		for _, a := range u.agents {
			if a != except {
				addrs = append(addrs, a.addr)
			}
		}
		return addrs
	}
	for _, failing := range u.agents {
		failing.report(t, "critical")
		for _, a := range u.agents {
			harness.AwaitAddresses(t, a.DNS, "api.svc.muster.internal", addrs(failing)...)
		}
		failing.report(t, "passing")
	}
	harness.AwaitAddresses(t, u.dns, "api.svc.muster.internal", addrs(nil)...)
	u.round++
	round := fmt.Sprint(u.round)
	harness.Eventually(t, "the round is written", func() bool {
		return harness.ErrorOf(u.cl.Put(harness.Within(t, harness.WaitTimeout), "config/round", round)) == nil
	})
	for _, a := range u.agents {
		harness.AwaitAddresses(t, a.DNS, "api.svc.muster.internal", addrs(nil)...)
		want := strings.Join(append(addrs(nil), round), " ")
		harness.Eventually(t, a.node+" renders "+want, func() bool { return a.Rendered() == want })
		harness.Eventually(t, a.node+" has the key in its copy", func() bool {
			return harness.RunProgram(t, nil, "", a.binary, "ctl", "--endpoints", a.Etcd, "get", "config/round",
				"--consistency=s", "--print-value-only").Stdout == round+"\n"
		})
		status, got := harness.RequestAs(t, "", "GET", a.Consul+"/v1/health/service/api?passing", "")
		if status != http.StatusOK || !strings.Contains(got, a.addr) {
			t.Errorf("%s, Consul's API: %d %s", a.node, status, got)
		}
	}
}

// agentLeases returns the lease of each instance that the agents have registered.
func (u *upgrade) agentLeases(t *testing.T) string {
	t.Helper()
	var leases []string
	for _, kv := range harness.Get(t, u.cl, "/muster/v1/inst/default/api/", clientv3.WithPrefix()).Kvs {
		leases = append(leases, fmt.Sprintf("%s=%x", kv.Key, kv.Lease))
	}
	return strings.Join(leases, " ")
}

// upgradeAgents takes the agent that runs the earlier release, upgrades it to the current version,
// and then downgrades it again.
func (u *upgrade) upgradeAgents(t *testing.T) {
	t.Helper()
	for _, a := range u.agents[1:] {
		for _, a.binary = range []string{harness.Muster, u.old} {
			a.Stop(t)
			a.Start(t, a.binary, u.Endpoints()...)
			u.checkAgents(t)
		}
	}
}
