package agent

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

var replacements = flag.Int("replacements", 6, "how many ephemeral hosts to replace with one token")

// leave stops the agent as a host's shutdown does.
func leave(t *testing.T, h harness.EnrolledHost) {
	t.Helper()
	h.Control(t, "drain", "--wait")
	h.Stop(t)
}

func TestAnEphemeralNameIsFreeOnlyWhileItsHostIsGone(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	token := c.TokenFile(t, "--for=agent", "--ephemeral", "--free-after=1s", "--uses=9")
	first := harness.LaunchEphemeral(t, token, "h1", "10.0.0.1")
	harness.AwaitAddresses(t, first.DNS, harness.WebName, "10.0.0.1")

	// After a reboot, the same key returns.
	leave(t, first)
	c.AwaitIdentity(t, "agent:h1", "freed")
	first.Run(t, nil)
	harness.AwaitAddresses(t, first.DNS, harness.WebName, "10.0.0.1")
	c.AwaitIdentity(t, "agent:h1", "active")

	successor := harness.LaunchEphemeral(t, token, "h1", "10.0.0.2")
	successor.Await(t, harness.WaitTimeout, "still belongs to another host")
	harness.AwaitAddresses(t, first.DNS, harness.WebName, "10.0.0.1")
	c.Run(t, "node drain h1") // ends with this machine
	first.Kill()
	harness.AwaitAddresses(t, successor.DNS, harness.WebName, "10.0.0.2")
	first.Write(t, "token", c.Token(t, "--for=agent", "--ephemeral", "--services=db"))
	first.Run(t, nil, "--enroll-file=token")
	first.AwaitStatus(t, "another host has taken the name")
	first.Write(t, "token", string(harness.Read(t, token))) // the wrong token must not be used after this
	first.Control(t, "reload")
	first.Await(t, harness.WaitTimeout, "cannot use the enrollment token")
	harness.AwaitAddresses(t, successor.DNS, harness.WebName, "10.0.0.2")
	leave(t, successor)
	harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName, "10.0.0.1")

	c.Run(t, "node revoke h1 --keep-token")
	harness.NewEnrolledHost(t, "node-name: h1\n").Refuses(t, "was revoked", "--enroll-file", token)

	// The revoked host does not return while its replacement reboots.
	replacement := harness.LaunchEphemeral(t, c.TokenFile(t, "--for=agent", "--name=h1"), "h1", "10.0.0.3")
	harness.AwaitAddresses(t, replacement.DNS, harness.WebName, "10.0.0.3")
	first.Stop(t)
	leave(t, replacement)
	c.AwaitIdentity(t, "agent:h1", "freed")
	for _, file := range []string{token, c.TokenFile(t, "--for=agent", "--ephemeral")} {
		first.Run(t, nil, "--enroll-file", file)
		first.AwaitStatus(t, "this key of agent:h1 was revoked")
		first.Stop(t)
	}
	replacement.Run(t, nil)
	harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName, "10.0.0.3")
}

func TestTheRegistrarEnrollsAndRenews(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	c.Run(t, "host-group add pods --services web")
	token := c.TokenFile(t, "--for=agent", "--group=pods", "--ephemeral", "--uses=2")
	for _, address := range []string{"10.0.0.1", "10.0.0.2"} {
		p := harness.Start(t, program.NewOutput(), "", harness.HomeEnv(t.TempDir()), harness.Muster,
			"registrar", "run", "--enroll-file", token, "--data-dir", t.TempDir(), "--name=web", "--node=pod", "--addr", address, "--port=80", "--drain-delay=0s", "--ttl=1h")
		harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName, address)
		c.Run(t, "host-group withdraw pods --services web")
		harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName)
		c.Run(t, "host-group grant pods --services web")
		harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName, address)
		c.Run(t, "pki rotate --again") // waits for every active identity to renew
		p.Signal(t, syscall.SIGTERM)
		p.Wait(t, harness.WaitTimeout)
		harness.AwaitAddresses(t, c.Members[0].DNS, harness.WebName)
	}
}

// See make replacements.
func TestOneTokenOutlivesHostsMembersAndCAs(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 3, "--strict-reconfig-check=false")
	address := harness.FreePort(t)
	var balancer *cluster.Proxy
	balanceTo := func(m *harness.Member) {
		if balancer != nil {
			balancer.Close()
		}
		balancer = cluster.NewProxy(0)
		t.Cleanup(balancer.Close)
		if err := balancer.Forward(address, m.Client); err != nil {
			t.Fatal(err)
		}
	}
	balanceTo(c.Members[0])
	stranded := c.Token(t, "--for=agent")
	c.Run(t, "pki address "+address, "host-group add fleet --services web")
	token := c.TokenFile(t, "--for=agent", "--group=fleet", "--ephemeral", "--free-after=1s", "--uses=1000")

	hosts := map[string]harness.EnrolledHost{}
	for i := range *replacements + 2 {
		name, addr := fmt.Sprint("h", i%2), fmt.Sprintf("10.1.%d.%d", i/250, i%250+1)
		if h, ok := hosts[name]; ok {
			if i%3 != 1 {
				h.Control(t, "maintenance", "on") // must neither keep the name nor affect the successor
			}
			if i%5 == 2 {
				h.Kill()
			} else {
				leave(t, h)
			}
		}
		switch i - 2 {
		case *replacements / 3:
			replaceMembers(t, c)
			balanceTo(c.Members[3])
			harness.WantText(t, c.TryCtl(t, "doctor").Stdout, "may reach no member: 1")
			c.Ctl(t, "token", "revoke", stranded)
		case *replacements * 2 / 3:
			c.Run(t, "pki rotate") // must not wait for the host that is gone
		}
		hosts[name] = harness.LaunchEphemeral(t, token, name, addr)
		harness.AwaitAddresses(t, hosts[name].DNS, name+"-web.web.default.svc.muster.internal", addr)
	}

	hosts["h0"].Kill()
	leave(t, hosts["h1"])
	c.AwaitIdentity(t, "agent:h0", "freed")
	c.AwaitIdentity(t, "agent:h1", "freed")
	c.Env = []string{certclock.Variable + "=73h"}
	for _, m := range c.Members[3:] {
		m.Stop(t)
		c.Launch(t, m)
		m.AwaitReady(t)
	}
	c.AwaitOutput(t, func(out string) bool { return out == "" }, "identity", "list", "--kind=agent")
	harness.Eventually(t, "only the first member's admin profile is a problem", func() bool {
		out := c.TryCtl(t, "doctor").Stdout
		return strings.Contains(out, "need attention: 1.") && strings.Contains(out, "identity revoke client:admin")
	})
}

// replaceMembers replaces each member in turn by one with another name and other addresses.
func replaceMembers(t *testing.T, c *harness.ManagedCluster) {
	t.Helper()
	for _, old := range slices.Clone(c.Members) {
		m := c.NewMember(t)
		c.Launch(t, m, append(harness.ListenFlags(m), "--enroll-file="+c.TokenFile(t, "--for=member"))...)
		m.AwaitReady(t)
		old.Stop(t)
		for line := range strings.Lines(c.Ctl(t, "member", "list")) {
			if fields := strings.Split(line, ", "); fields[2] == old.Name {
				c.Ctl(t, "member", "remove", fields[0])
			}
		}
	}
}
