package agent

import (
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestHostCommandsFailWhileASidecarWithItsOwnIdentityRemains(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	token := c.TokenFile(t, "--for=agent", "--uses=9")
	h := harness.NewEnrolledHost(t, "node-name: h1\nnode-addr: 10.0.0.7\n")
	h.Launch(t, nil, "--enroll-file", token)
	harness.NewEnrolledHost(t, harness.HostWithWeb+"node-name: h1-b\n").Launch(t, nil, "--enroll-file", token)
	startSidecar := func(node, addr string) *harness.Process {
		return harness.Start(t, program.NewOutput(), t.TempDir(), nil, harness.Muster, "registrar", "run",
			"--enroll-file", token, "--data-dir", t.TempDir(), "--name=pay", "--id", node, "--node", node,
			"--addr", addr, "--port=80", "--drain-delay=0s")
	}
	startSidecar("pay1", "10.0.0.7")
	startSidecar("h1-far", "10.0.0.8")
	stopped := startSidecar("h1-old", "10.0.0.9")
	const pay = "pay.svc.muster.internal"
	harness.AwaitAddresses(t, c.Members[0].DNS, pay, "10.0.0.7", "10.0.0.8", "10.0.0.9")
	stopped.Signal(t, syscall.SIGTERM)
	stopped.Wait(t, harness.WaitTimeout)
	c.AwaitOutput(t, func(out string) bool { return strings.Count(out, "/node/") == 2 },
		"get", "/muster/v1/node/", "--prefix", "--keys-only")
	h.Await(t, harness.WaitTimeout, "agent is ready")

	// follow runs the commands that a failure has printed, which must be as many as wanted.
	follow := func(r harness.Result, want int) {
		t.Helper()
		if strings.Contains(r.Stderr, "h1-b") || strings.Contains(r.Stderr, "h1-far") {
			t.Fatalf("the failure names another host:\n%s", r.Stderr)
		}
		for line := range strings.Lines(r.Stderr) {
			if command, ok := strings.CutPrefix(line, "  muster ctl "); ok && !strings.Contains(command, ": ") {
				c.Run(t, command)
				want--
			}
		}
		if want != 0 {
			t.Fatalf("the failure has the wrong number of commands:\n%s", r.Stderr)
		}
	}

	maintenance := func(args ...string) harness.Result {
		args = append([]string{"agent", "maintenance", "--data-dir", h.Path("agent")}, args...)
		return harness.RunProgram(t, nil, "", harness.Muster, args...)
	}
	follow(maintenance("on", "--reason=kernel").Says(t, 1, "still get traffic for pay1", "--reason kernel"), 1)
	h.Control(t, "maintenance", "on")
	harness.AwaitAddresses(t, c.Members[0].DNS, pay, "10.0.0.8")
	follow(maintenance("off").Says(t, 0, "pay1 is still drained"), 1)
	harness.AwaitAddresses(t, c.Members[0].DNS, pay, "10.0.0.7", "10.0.0.8")

	in := registry.Instance{NS: "default", Svc: "shop", ID: "app1", Node: "app1"}
	in.Endpoints = []registry.Endpoint{{Addr: "10.0.0.7", Port: 81}}
	c.TryCtl(t, "put", in.Ref().InstanceKey(), string(in.Encode())).Says(t, 0)
	c.Run(t, "node revoke h1 --keep-token --keep-sidecars")
	c.AwaitIdentity(t, "agent:h1", "revoked")
	c.TryCtl(t, "node", "revoke", "h1", "--keep-token", "-w", "json").
		Says(t, 1, "agent:pay1 (it has instances", "agent:h1-old (possibly", "shop/app1 remains")
	follow(c.TryCtl(t, "node", "revoke", "h1").Says(t, 1, "uses left", "agent:pay1", "agent:h1-old"), 4)
	c.Run(t, "node revoke h1")
	for _, key := range []string{hostrecord.HostKey("h1"), hostrecord.AddressKey("h1")} { // as 'node forget' does
		c.Run(t, "del "+key)
	}
	c.TryCtl(t, "node", "revoke", "h1").Says(t, 1, "the address of h1 is unknown", "agent:h1-far (possibly")
}
