package services

import (
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// sidecarArgs returns the arguments of a sidecar for the service web.
func sidecarArgs(node, dataDir string, more ...string) []string {
	args := []string{"registrar", "run", "--name=web", "--port=80", "--node", node, "--data-dir", dataDir}
	return slices.Concat(args, more)
}

func TestASidecarIsNotToldToRevokeAnAgent(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	spent, valid := c.TokenFile(t, "--for=agent"), c.TokenFile(t, "--for=agent")
	named := c.TokenFile(t, "--for=agent", "--name=h2")
	harness.NewConfinedHost(t, "h1", "{name: web, addr: 10.0.0.1, ports: {http: 80}}").Launch(t, "--enroll-file", spent)
	harness.NewConfinedHost(t, "h2", "{name: web, addr: 10.0.0.2, ports: {http: 80}}").Launch(t, "--enroll-file", named)
	harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName, "10.0.0.1", "10.0.0.2")

	checkAdvice := func(node, token, want, unwanted string) {
		t.Helper()
		r := harness.RunProgram(t, harness.HomeEnv(t.TempDir()), "", harness.Muster,
			sidecarArgs(node, t.TempDir(), "--enroll-file", token)...)
		if r.Code == 0 || !strings.Contains(r.Stderr, want) || strings.Contains(r.Stderr, unwanted) {
			t.Errorf("exit code %d and %q, want a failure with %q and without %q", r.Code, r.Stderr, want, unwanted)
		}
	}
	checkAdvice("h1", valid, "'muster agent'", "--name h1")
	checkAdvice("h1", spent, "'muster agent'", "--name h1")
	checkAdvice("h2", named, "'muster agent'", "--name h2")

	// A free or revoked name has no holder to protect.
	checkAdvice("h3", spent, "token create --for agent", "'muster agent'")
	c.Run(t, "identity revoke agent:h1")
	checkAdvice("h1", valid, "--name h1", "'muster agent'")
}

func TestASecondCopyIsToldAboutItsID(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	args := sidecarArgs("h1", t.TempDir(), "--enroll-file", c.TokenFile(t, "--for=agent"))
	startCopy := func(more ...string) *harness.Process {
		return harness.Start(t, program.NewOutput(), "", harness.HomeEnv(t.TempDir()), harness.Muster,
			slices.Concat(args, more)...)
	}

	startCopy("--addr=10.0.0.1")
	harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName, "10.0.0.1")
	startCopy("--addr=10.0.0.2").Await(t, harness.WaitTimeout, "--id")
	startCopy("--addr=10.0.0.3", "--id=other")
	harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName, "10.0.0.2", "10.0.0.3")
}

func TestDaemonsWithoutATokenNameTheCause(t *testing.T) {
	slot.Parallel(t)
	member := harness.StartManaged(t, 1).Members[0].Client
	var daemons []*harness.Process
	for _, args := range [][]string{
		sidecarArgs("h1", "data", "--endpoints", member),
		sidecarArgs("h1", "data", "--endpoints", "https://"+member),
		sidecarArgs("h1", "data", "--endpoints", member, "--addr=10.0.0.1"),
		{"agent", "--data-dir=data", "--endpoints", member, "--dns-listen", harness.FreePort(t), "--service=web:80"},
		{"dns", "--endpoints", member, "--listen", harness.FreePort(t)},
	} {
		daemons = append(daemons,
			harness.Start(t, program.NewOutput(), t.TempDir(), harness.HomeEnv(t.TempDir()), harness.Muster, args...))
	}

	for _, p := range daemons {
		p.Await(t, harness.WaitTimeout, "token create")
		if log := p.Log(); strings.Contains(log, "--addr") || strings.Contains(log, "has an address") {
			t.Errorf("the log blames the address:\n%s", log)
		}
	}
}

func TestASidecarThatWaitsToEnrollStopsCleanly(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	args := sidecarArgs("h1", t.TempDir(), "--enroll-file", c.TokenFile(t, "--for=agent"), "--", "false")
	c.Members[0].Kill()

	p := harness.Start(t, program.NewOutput(), "", harness.HomeEnv(t.TempDir()), harness.Muster, args...)
	p.Await(t, harness.WaitTimeout, "enroll")
	p.Signal(t, syscall.SIGTERM)
	if state := p.Wait(t, harness.WaitTimeout); !state.Success() {
		t.Errorf("%v, want success:\n%s", state, p.Log())
	}
}
