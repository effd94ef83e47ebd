package security

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// ctlJSON runs `muster ctl` with -w json and decodes the output.
func ctlJSON[T any](t *testing.T, c *harness.ManagedCluster, args ...string) (v T) {
	t.Helper()
	if err := json.Unmarshal([]byte(c.Ctl(t, append(args, "-w", "json")...)), &v); err != nil {
		t.Fatalf("ctl %v: %v", args, err)
	}
	return v
}

// A webHost is an agent that registers one instance of the service web.
type webHost struct {
	name, dir, dns string
	*harness.Process
}

// startWebHost starts an agent and waits until its instance is registered.
func startWebHost(t *testing.T, c *harness.ManagedCluster, name string, args ...string) *webHost {
	t.Helper()
	h := &webHost{name: name, dir: t.TempDir(), dns: harness.FreePort(t)}
	config := "node-name: " + name + "\nservices: [{name: web, ports: {http: 8080}}]\n"
	if err := os.WriteFile(filepath.Join(h.dir, "agent.yaml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	h.start(t, args...)
	h.awaitUp(t, c)
	return h
}

func (h *webHost) start(t *testing.T, args ...string) {
	t.Helper()
	p := harness.Start(t, program.NewOutput(), h.dir, harness.HomeEnv(h.dir), harness.Muster,
		append([]string{"agent", "--config=agent.yaml", "--data-dir=agent", "--dns-listen=" + h.dns}, args...)...)
	h.Process = p
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of the agent %s:\n%s", h.name, harness.Tail(p.Log()))
		}
	})
}

func (h *webHost) awaitUp(t *testing.T, c *harness.ManagedCluster) {
	t.Helper()
	c.AwaitOutput(t, func(out string) bool {
		return strings.Contains(out, " up\n") && strings.Contains(out, "Instance:")
	}, "node", "show", h.name)
}

func TestTokensAndIdentitiesFromCreationToRevocation(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	type token struct {
		Token, ID, State string
		Used             int
		Services         []string
	}
	list := func(args ...string) []token {
		return ctlJSON[struct{ Tokens []token }](t, c, append([]string{"token", "list"}, args...)...).Tokens
	}
	save := func(text string) string {
		file := filepath.Join(t.TempDir(), "token")
		replace(t, file, []byte(text))
		return "--enroll-file=" + file
	}

	made := c.TryCtl(t, "token", "create", "--for=agent", "--services=web,*.shop", "--uses=2").Says(t, 0,
		"enrolls 2 agents", "muster agent --enroll-file")
	if !strings.HasPrefix(made.Stdout, "muster1.") || len(strings.Fields(made.Stdout)) != 1 ||
		strings.Contains(made.Stderr, "muster1.") {
		t.Fatalf("the token must be alone on standard output: %+v", made)
	}
	startWebHost(t, c, "h1", save(made.Stdout))
	tokens := list()
	if len(tokens) != 1 || tokens[0].Used != 1 || strings.Join(tokens[0].Services, ",") != "web,*.shop" || tokens[0].Token != "" {
		t.Fatalf("tokens: %+v", tokens)
	}
	if out := c.Ctl(t, "node", "show", "h1"); !strings.Contains(out, "agent:h1, enrolled") {
		t.Errorf("node show lacks the identity:\n%s", out)
	}
	c.TryCtl(t, "node", "revoke", "h").Says(t, 1, "is not enrolled")
	c.TryCtl(t, "node", "revoke", "H1").
		Says(t, 1, "removed within a minute", "muster ctl token revoke "+tokens[0].ID)
	c.TryCtl(t, "token", "revoke", made.Stdout).Says(t, 0, "identity list --token "+tokens[0].ID)
	c.TryCtl(t, "token", "revoke", "0123456789ab").Says(t, 1, "Error: the cluster has no token with this ID")
	if left, all := list(), list("--all"); len(left) != 0 || len(all) != 1 || all[0].State != "revoked" {
		t.Errorf("tokens: %+v of %+v", left, all)
	}
	if out := c.Ctl(t, "identity", "list", "--all", "--token", tokens[0].ID); !strings.HasPrefix(out, "agent:h1, revoked") || strings.Count(out, "\n") != 1 {
		t.Errorf("identities of the token:\n%s", out)
	}

	// A client without the root role sees hosts, but no identities.
	c.TryCtl(t, "token", "create", "--for=client", "--role=reader").Says(t, 1, "reader")
	c.Ctl(t, "role", "add", "reader")
	c.Ctl(t, "role", "grant-permission", "reader", "read", "/muster/", "--prefix")
	c.Ctl(t, "enroll", "--profile=app", save(ctlJSON[token](t, c, "token", "create", "--for=client", "--name=app", "--role=reader").Token))
	c.TryCtl(t, "--profile=app", "token", "list").Says(t, 1, "root role")
	if out := c.Ctl(t, "--profile=app", "node", "show", "h1"); strings.Contains(out, "Identity") {
		t.Errorf("node show reveals the identity:\n%s", out)
	}

	c.TryCtl(t, "identity", "revoke", "client:admin").Says(t, 1, "the last identity with the root role")
	c.TryCtl(t, "token", "create", "--for=client", "--name=admin", "--role=reader").Says(t, 0,
		"the last identity with the root role", "--new-admin-profile")
	c.Ctl(t, "enroll", "--profile=anne", save(c.Token(t, "--for=client", "--name=anne", "--role=root")))
	c.TryCtl(t, "identity", "revoke", "client:admin").Says(t, 1, "the identity that this command uses")
	c.TryCtl(t, "identity", "revoke", "member:m0").Says(t, 1, "member remove")
	c.Ctl(t, "--profile=anne", "identity", "revoke", "client:admin")
	if out := c.Ctl(t, "--profile=anne", "identity", "list", "--kind=client"); strings.Contains(out, "admin") || strings.Count(out, "\n") != 2 {
		t.Errorf("clients:\n%s", out)
	}
	c.Ctl(t, "--profile=anne", "identity", "revoke", "client:anne", "--force")
	c.TryCtl(t, "--profile=anne", "identity", "list").Says(t, 1, "revoked")
}
