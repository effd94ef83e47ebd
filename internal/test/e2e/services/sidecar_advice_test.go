package e2e

import (
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
)

// sidecarArgs returns the arguments of a sidecar for the service web.
func sidecarArgs(node, dataDir string, more ...string) []string {
	args := []string{"registrar", "run", "--name=web", "--port=80", "--node", node, "--data-dir", dataDir}
	return slices.Concat(args, more)
}

func TestASidecarIsNotToldToRevokeAnAgent(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	spent, valid := c.TokenFile(t, "--for=agent"), c.TokenFile(t, "--for=agent")
	named := c.TokenFile(t, "--for=agent", "--name=h2")
	newConfinedHost(t, "h1", "{name: web, addr: 10.0.0.1, ports: {http: 80}}").launch(t, "--enroll-file", spent)
	newConfinedHost(t, "h2", "{name: web, addr: 10.0.0.2, ports: {http: 80}}").launch(t, "--enroll-file", named)
	awaitAddresses(t, c.Members[0].DNS, webName, "10.0.0.1", "10.0.0.2")

	checkAdvice := func(node, token, want, unwanted string) {
		t.Helper()
		r := runProgram(t, homeEnv(t.TempDir()), "", muster, sidecarArgs(node, t.TempDir(), "--enroll-file", token)...)
		if r.code == 0 || !strings.Contains(r.stderr, want) || strings.Contains(r.stderr, unwanted) {
			t.Errorf("exit code %d and %q, want a failure with %q and without %q", r.code, r.stderr, want, unwanted)
		}
	}
	checkAdvice("h1", valid, "'muster agent'", "--name h1")
	checkAdvice("h1", spent, "'muster agent'", "--name h1")
	checkAdvice("h2", named, "'muster agent'", "--name h2")

	// A free or revoked name has no holder to protect.
	checkAdvice("h3", spent, "token create --for agent", "'muster agent'")
	c.run(t, "identity revoke agent:h1")
	checkAdvice("h1", valid, "--name h1", "'muster agent'")
}

func TestASecondCopyIsToldAboutItsID(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	args := sidecarArgs("h1", t.TempDir(), "--enroll-file", c.TokenFile(t, "--for=agent"))
	startCopy := func(more ...string) *process {
		return start(t, program.NewOutput(), "", homeEnv(t.TempDir()), muster, slices.Concat(args, more)...)
	}

	startCopy("--addr=10.0.0.1")
	awaitAddresses(t, c.Members[0].DNS, webName, "10.0.0.1")
	startCopy("--addr=10.0.0.2").Await(t, waitTimeout, "--id")
	startCopy("--addr=10.0.0.3", "--id=other")
	awaitAddresses(t, c.Members[0].DNS, webName, "10.0.0.2", "10.0.0.3")
}

func TestDaemonsWithoutATokenNameTheCause(t *testing.T) {
	t.Parallel()
	member := startManaged(t, 1).Members[0].Client
	var daemons []*process
	for _, args := range [][]string{
		sidecarArgs("h1", "data", "--endpoints", member),
		sidecarArgs("h1", "data", "--endpoints", "https://"+member),
		sidecarArgs("h1", "data", "--endpoints", member, "--addr=10.0.0.1"),
		{"agent", "--data-dir=data", "--endpoints", member, "--dns-listen", freePort(t), "--service=web:80"},
		{"dns", "--endpoints", member, "--listen", freePort(t)},
	} {
		daemons = append(daemons, start(t, program.NewOutput(), t.TempDir(), homeEnv(t.TempDir()), muster, args...))
	}

	for _, p := range daemons {
		p.Await(t, waitTimeout, "token create")
		if log := p.Log(); strings.Contains(log, "--addr") || strings.Contains(log, "has an address") {
			t.Errorf("the log blames the address:\n%s", log)
		}
	}
}

func TestASidecarThatWaitsToEnrollStopsCleanly(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	args := sidecarArgs("h1", t.TempDir(), "--enroll-file", c.TokenFile(t, "--for=agent"), "--", "false")
	c.Members[0].Kill()

	p := start(t, program.NewOutput(), "", homeEnv(t.TempDir()), muster, args...)
	p.Await(t, waitTimeout, "enroll")
	p.Signal(t, syscall.SIGTERM)
	if state := p.Wait(t, waitTimeout); !state.Success() {
		t.Errorf("%v, want success:\n%s", state, p.Log())
	}
}
