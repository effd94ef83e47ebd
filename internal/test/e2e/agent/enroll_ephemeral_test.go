package e2e

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

var replacements = flag.Int("replacements", 6, "how many ephemeral hosts to replace with one token")

// launchEphemeral starts a new machine that serves web at an address.
func launchEphemeral(t *testing.T, token, name, address string) enrolledHost {
	t.Helper()
	h := newEnrolledHost(t, fmt.Sprintf("node-name: %s\nnode-addr: %s\nlease-ttl: 3s\ndrain: {delay: 0s}\nservices: [{name: web, ports: {http: 80}}]\n", name, address))
	h.launch(t, nil, "--enroll-file", token)
	return h
}

// leave stops the agent as a host's shutdown does.
func (h enrolledHost) leave(t *testing.T) {
	t.Helper()
	h.control(t, "drain", "--wait")
	h.stop(t)
}

func (c *managedCluster) awaitIdentity(t *testing.T, user, state string) {
	t.Helper()
	c.awaitOutput(t, func(out string) bool { return strings.Contains(out, user+", "+state) }, "identity", "list", "--all")
}

func TestAnEphemeralNameIsFreeOnlyWhileItsHostIsGone(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	token := c.TokenFile(t, "--for=agent", "--ephemeral", "--free-after=1s", "--uses=9")
	first := launchEphemeral(t, token, "h1", "10.0.0.1")
	awaitAddresses(t, first.dns, webName, "10.0.0.1")

	// After a reboot, the same key returns.
	first.leave(t)
	c.awaitIdentity(t, "agent:h1", "freed")
	first.run(t, nil)
	awaitAddresses(t, first.dns, webName, "10.0.0.1")
	c.awaitIdentity(t, "agent:h1", "active")

	successor := launchEphemeral(t, token, "h1", "10.0.0.2")
	successor.Await(t, waitTimeout, "still belongs to another host")
	awaitAddresses(t, first.dns, webName, "10.0.0.1")
	c.run(t, "node drain h1") // ends with this machine
	first.Kill()
	awaitAddresses(t, successor.dns, webName, "10.0.0.2")
	first.write(t, "token", c.Token(t, "--for=agent", "--ephemeral", "--services=db"))
	first.run(t, nil, "--enroll-file=token")
	first.awaitStatus(t, "another host has taken the name")
	first.write(t, "token", string(read(t, token))) // the wrong token must not be used after this
	first.control(t, "reload")
	first.Await(t, waitTimeout, "cannot use the enrollment token")
	awaitAddresses(t, successor.dns, webName, "10.0.0.2")
	successor.leave(t)
	awaitAddresses(t, c.Members[0].DNS, webName, "10.0.0.1")

	c.run(t, "node revoke h1")
	newEnrolledHost(t, "node-name: h1\n").refuses(t, "was revoked", "--enroll-file", token)

	// The revoked host does not return while its replacement reboots.
	replacement := launchEphemeral(t, c.TokenFile(t, "--for=agent", "--name=h1"), "h1", "10.0.0.3")
	awaitAddresses(t, replacement.dns, webName, "10.0.0.3")
	first.stop(t)
	replacement.leave(t)
	c.awaitIdentity(t, "agent:h1", "freed")
	for _, file := range []string{token, c.TokenFile(t, "--for=agent", "--ephemeral")} {
		first.run(t, nil, "--enroll-file", file)
		first.awaitStatus(t, "this key of agent:h1 was revoked")
		first.stop(t)
	}
	replacement.run(t, nil)
	awaitAddresses(t, c.Members[0].DNS, webName, "10.0.0.3")
}

func TestTheRegistrarEnrollsAndRenews(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 1)
	c.run(t, "host-group add pods --services web")
	token := c.TokenFile(t, "--for=agent", "--group=pods", "--ephemeral", "--uses=2")
	for _, address := range []string{"10.0.0.1", "10.0.0.2"} {
		p := start(t, program.NewOutput(), "", homeEnv(t.TempDir()), muster,
			"registrar", "run", "--enroll-file", token, "--data-dir", t.TempDir(), "--name=web", "--node=pod", "--addr", address, "--port=80", "--drain-delay=0s", "--ttl=1h")
		awaitAddresses(t, c.Members[0].DNS, webName, address)
		c.run(t, "host-group withdraw pods --services web")
		awaitAddresses(t, c.Members[0].DNS, webName)
		c.run(t, "host-group grant pods --services web")
		awaitAddresses(t, c.Members[0].DNS, webName, address)
		c.run(t, "pki rotate --again") // waits for every active identity to renew
		p.Signal(t, syscall.SIGTERM)
		p.Wait(t, waitTimeout)
		awaitAddresses(t, c.Members[0].DNS, webName)
	}
}

// See make replacements.
func TestOneTokenOutlivesHostsMembersAndCAs(t *testing.T) {
	t.Parallel()
	c := startManaged(t, 3, "--strict-reconfig-check=false")
	address := freePort(t)
	var balancer *cluster.Proxy
	balanceTo := func(m *Member) {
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
	c.run(t, "pki address "+address, "host-group add fleet --services web")
	token := c.TokenFile(t, "--for=agent", "--group=fleet", "--ephemeral", "--free-after=1s", "--uses=1000")

	hosts := map[string]enrolledHost{}
	for i := range *replacements + 2 {
		name, addr := fmt.Sprint("h", i%2), fmt.Sprintf("10.1.%d.%d", i/250, i%250+1)
		if h, ok := hosts[name]; ok {
			if i%3 != 1 {
				h.control(t, "maintenance", "on") // must neither keep the name nor affect the successor
			}
			if i%5 == 2 {
				h.Kill()
			} else {
				h.leave(t)
			}
		}
		switch i - 2 {
		case *replacements / 3:
			c.replaceMembers(t)
			balanceTo(c.Members[3])
			wantText(t, c.TryCtl(t, "doctor").stdout, "may reach no member: 1")
			c.Ctl(t, "token", "revoke", stranded)
		case *replacements * 2 / 3:
			c.run(t, "pki rotate") // must not wait for the host that is gone
		}
		hosts[name] = launchEphemeral(t, token, name, addr)
		awaitAddresses(t, hosts[name].dns, name+"-web.web.default.svc.muster.internal", addr)
	}

	hosts["h0"].Kill()
	hosts["h1"].leave(t)
	c.awaitIdentity(t, "agent:h0", "freed")
	c.awaitIdentity(t, "agent:h1", "freed")
	c.Env = []string{certclock.Variable + "=73h"}
	for _, m := range c.Members[3:] {
		m.Stop(t)
		c.Launch(t, m)
		m.AwaitReady(t)
	}
	c.awaitOutput(t, func(out string) bool { return out == "" }, "identity", "list", "--kind=agent")
	eventually(t, "only the first member's admin profile is a problem", func() bool {
		out := c.TryCtl(t, "doctor").stdout
		return strings.Contains(out, "need attention: 1.") && strings.Contains(out, "identity revoke client:admin")
	})
}

// replaceMembers replaces each member in turn by one with another name and other addresses.
func (c *managedCluster) replaceMembers(t *testing.T) {
	t.Helper()
	for _, old := range slices.Clone(c.Members) {
		m := c.NewMember(t)
		c.Launch(t, m, append(listenFlags(m), "--enroll-file="+c.TokenFile(t, "--for=member"))...)
		m.AwaitReady(t)
		old.Stop(t)
		for line := range strings.Lines(c.Ctl(t, "member", "list")) {
			if fields := strings.Split(line, ", "); fields[2] == old.Name {
				c.Ctl(t, "member", "remove", fields[0])
			}
		}
	}
}
