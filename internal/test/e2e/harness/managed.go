package e2e

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/paste"
)

// A managedCluster is a cluster that was set up with --init and enrollment tokens.
type managedCluster struct {
	Cluster
	// Home is the home directory of the administrator, whose default profile is the admin profile.
	Home string
	// Env is added to the environment of the members and of Ctl, for example to shift their clocks.
	Env []string
	// Binary, if set, is the program that the members run instead of the one under test.
	Binary string
	args   []string
}

// newManaged returns a cluster without members. Each member will get the flags in args.
func newManaged(t *testing.T, args ...string) *managedCluster {
	t.Helper()
	return &managedCluster{Home: t.TempDir(), args: args}
}

// startManaged creates a cluster with --init, enrolls n-1 further members, and waits until all are
// ready. The members are named m0, m1 and so on, and each gets the flags in args.
func startManaged(t *testing.T, n int, args ...string) *managedCluster {
	t.Helper()
	c := newManaged(t, args...)
	first := c.NewMember(t)
	c.Launch(t, first, slices.Concat(listenFlags(first), []string{"--init=" + first.Client})...)
	first.AwaitReady(t)
	if n > 1 {
		token := c.TokenFile(t, "--for=member", fmt.Sprintf("--uses=%d", n-1))
		for range n - 1 {
			m := c.NewMember(t)
			c.Launch(t, m, slices.Concat(listenFlags(m), []string{"--enroll-file=" + token})...)
		}
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
	}
	return c
}

// NewMember adds a member that has not been started.
func (c *managedCluster) NewMember(t *testing.T) *Member {
	t.Helper()
	m := newMember(t, fmt.Sprintf("m%d", len(c.Members)))
	m.Scheme = "https"
	c.Members = append(c.Members, m)
	return m
}

// listenFlags returns the flags that the first start of a managed member needs to share a machine.
func listenFlags(m *Member) []string {
	return []string{"--name=" + m.Name, "--listen-client-urls=" + m.URL(m.Client), "--listen-peer-urls=" + m.URL(m.Peer)}
}

// Launch starts m without waiting for it. It passes no name, URL or token unless args has them, so
// it restarts a member from its saved settings. Use it instead of m.Launch.
func (c *managedCluster) Launch(t *testing.T, m *Member, args ...string) {
	t.Helper()
	m.Process = start(t, m.Output, "", c.Environ(), cmp.Or(c.Binary, muster), c.serverArgs(m, args...)...)
}

func (c *managedCluster) serverArgs(m *Member, args ...string) []string {
	return slices.Concat([]string{"server", "--data-dir=" + m.Dir, "--dns-listen=" + m.DNS, "--bcrypt-cost=4"}, cluster.FastElections, c.args, args)
}

// homeEnv returns the variables that make home the place of a program's profiles.
func homeEnv(home string) []string {
	return []string{"HOME=" + home, "XDG_CONFIG_HOME=" + filepath.Join(home, ".config")}
}

// Environ returns the environment in which programs find the admin profile.
func (c *managedCluster) Environ() []string { return slices.Concat(homeEnv(c.Home), c.Env) }

// TryCtl runs `muster ctl` as the administrator. It names the default profile, so that ctl fails
// instead of using the default endpoint if the profile is missing.
func (c *managedCluster) TryCtl(t *testing.T, args ...string) result {
	t.Helper()
	return runProgram(t, append(c.Environ(), "MUSTERCTL_PROFILE=default"), "", muster, append([]string{"ctl"}, args...)...)
}

// Ctl is like TryCtl, but requires success, and returns the standard output.
func (c *managedCluster) Ctl(t *testing.T, args ...string) string {
	t.Helper()
	r := c.TryCtl(t, args...)
	if r.code != 0 {
		t.Fatalf("ctl %s: exit code %d\n%s%s", strings.Join(args, " "), r.code, r.stdout, r.stderr)
	}
	return r.stdout
}

// Shell returns a terminal of the administrator, with an empty working directory.
func (c *managedCluster) Shell(t *testing.T) *paste.Shell {
	t.Helper()
	sh := paste.NewShell(t, muster)
	sh.Home, sh.Env = c.Home, append(c.Environ(), "MUSTERCTL_PROFILE=default")
	return sh
}

// AdvisedToken runs the `ctl token create` that advice prints, and returns the path of a file that
// holds the token.
func (c *managedCluster) AdvisedToken(t *testing.T, advice string, placeholders ...string) string {
	t.Helper()
	sh := c.Shell(t)
	sh.Run(t, paste.Command(t, advice, "muster ctl token create", placeholders...)+" > token")
	return filepath.Join(sh.Dir, "token")
}

// Token runs `ctl token create` with args, and returns the token.
func (c *managedCluster) Token(t *testing.T, args ...string) string {
	t.Helper()
	return strings.TrimSpace(c.Ctl(t, append([]string{"token", "create"}, args...)...))
}

// TokenFile is like Token, but returns the path of a file that holds the token.
func (c *managedCluster) TokenFile(t *testing.T, args ...string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte(c.Token(t, args...)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// Profile returns the directory of one of the administrator's profiles. The admin profile is named
// "default".
func (c *managedCluster) Profile(name string) string {
	return filepath.Join(c.Home, ".config", "muster", "profiles", name)
}

// profileTLS returns a configuration with the current PEM files of the profile in dir.
func profileTLS(t *testing.T, dir string) *tls.Config {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(read(t, filepath.Join(dir, "ca.crt")))
	pair := must[tls.Certificate](t)(tls.LoadX509KeyPair(filepath.Join(dir, "client.crt"), filepath.Join(dir, "client.key")))
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}
}
