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

// A testEndpoint is a member that serves HTTP and HTTPS on one port, with the credentials for it.
type testEndpoint struct {
	addr string // host:port
	pki  string // directory written by `muster pki`, with ca.crt, m1/server.crt and m1/server.key
	// user and password are empty if authentication is disabled.
	user, password string
	// home is set by startSecure. It holds the admin profile and the hosts' token.
	home string
}

// forEachEndpoint runs a test in plain text without authentication, and over TLS with
// authentication. The test connects to the member both directly and through an agent.
func forEachEndpoint(t *testing.T, test func(t *testing.T, e testEndpoint, plain bool)) {
	t.Helper()
	t.Run("over plain text", func(t *testing.T) { test(t, startEndpoint(t, ""), true) })
	t.Run("over TLS with users", func(t *testing.T) { test(t, startEndpoint(t, "open sesame"), false) })
	t.Run("through an agent over TLS with users", func(t *testing.T) { test(t, startEndpoint(t, "open sesame").behindAgent(t), false) })
	if *all {
		t.Run("through an agent over plain text", func(t *testing.T) { test(t, startEndpoint(t, "").behindAgent(t), true) })
	}
}

// behindAgent starts an agent for the member, and returns the agent's etcd endpoint.
func (e testEndpoint) behindAgent(t *testing.T) testEndpoint {
	t.Helper()
	member := e.addr
	e.addr = cluster.FreeAddr(t)
	args := []string{
		"agent", "--data-dir", "agent", "--endpoints", member, "--etcd-listen", "http://" + e.addr + ",https://" + e.addr,
		"--host-record=false", // some clients count all keys in the store
		"--etcd-cert-file", filepath.Join(e.pki, "m1/server.crt"), "--etcd-key-file", filepath.Join(e.pki, "m1/server.key"),
	}
	if e.password != "" {
		args = append(args, "--cacert", filepath.Join(e.pki, "ca.crt"), "--user", e.user+":"+e.password)
	}
	startUntil(t, t.TempDir(), "agent is ready", args...)
	return e
}

// startEndpoint starts a member. If password is not empty, it enables authentication with that root
// password.
func startEndpoint(t *testing.T, password string) testEndpoint {
	t.Helper()
	home := t.TempDir()
	e := testEndpoint{addr: cluster.FreeAddr(t), pki: filepath.Join(home, "pki")}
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
