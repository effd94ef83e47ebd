package ecosystem

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

// entrance is a member that answers http and https on one port, and what a client has to show there.
type entrance struct {
	addr string // host:port
	pki  string // what muster pki made, the authority's ca.crt and the member's m1/server.crt and .key
	// user and password are empty where everybody is served.
	user, password string
}

// eachEntrance runs a test over plain text without users and over TLS with users, directly and through an agent.
func eachEntrance(t *testing.T, test func(t *testing.T, e entrance, plain bool)) {
	t.Helper()
	t.Run("over plain text", func(t *testing.T) { test(t, startEntrance(t, ""), true) })
	t.Run("over TLS with users", func(t *testing.T) { test(t, startEntrance(t, "open sesame"), false) })
	t.Run("through an agent over TLS with users", func(t *testing.T) { test(t, startEntrance(t, "open sesame").behindAgent(t), false) })
	if *all {
		t.Run("through an agent over plain text", func(t *testing.T) { test(t, startEntrance(t, "").behindAgent(t), true) })
	}
}

// behindAgent starts an agent for the member, and returns the agent's etcd endpoint.
func (e entrance) behindAgent(t *testing.T) entrance {
	t.Helper()
	member := e.addr
	e.addr = cluster.FreeAddr(t)
	args := []string{
		"agent", "--data-dir", "agent", "--endpoints", member, "--etcd-listen", "http://" + e.addr + ",https://" + e.addr,
		"--etcd-cert-file", filepath.Join(e.pki, "m1/server.crt"), "--etcd-key-file", filepath.Join(e.pki, "m1/server.key"),
	}
	if e.password != "" {
		args = append(args, "--cacert", filepath.Join(e.pki, "ca.crt"), "--user", e.user+":"+e.password)
	}
	startUntil(t, t.TempDir(), "agent is ready", args...)
	return e
}

// startEntrance starts a member that has users if there is a password for root.
func startEntrance(t *testing.T, password string) entrance {
	t.Helper()
	home := t.TempDir()
	e := entrance{addr: cluster.FreeAddr(t), pki: filepath.Join(home, "pki")}
	for _, args := range [][]string{{"init"}, {"issue", "member", "m1", "127.0.0.1", "localhost"}} {
		if out, err := exec.CommandContext(t.Context(), muster, append([]string{"pki", "--dir", e.pki}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("muster pki %v: %v\n%s", args, err, out)
		}
	}
	args := []string{
		"server", "--data-dir", filepath.Join(home, "data"), "--dns-listen=", "--bcrypt-cost=4",
		"--listen-client-urls", "http://" + e.addr + ",https://" + e.addr, "--advertise-client-urls", "http://" + e.addr,
		"--listen-peer-urls", "http://127.0.0.1:0", "--cert-file", filepath.Join(e.pki, "m1/server.crt"), "--key-file", filepath.Join(e.pki, "m1/server.key"),
	}
	if password != "" {
		e.user, e.password = "root", password
		file := filepath.Join(home, "password")
		if err := os.WriteFile(file, []byte(password), 0o600); err != nil {
			t.Fatal(err)
		}
		args = append(args, "--initial-root-password-file", file)
	}
	startUntil(t, home, cluster.ReadyLine, args...)
	return e
}

// startUntil runs muster until the test ends, and waits for a line of its log.
func startUntil(t *testing.T, home, line string, args ...string) {
	t.Helper()
	p, err := program.Start(program.NewOutput(), home, nil, muster, args...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := p.AwaitLine(ctx, line); err != nil {
		t.Fatal(err)
	}
}
