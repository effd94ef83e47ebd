package harness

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
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/paste"
)

// A ManagedCluster is a cluster that was set up with --init and enrollment tokens.
type ManagedCluster struct {
	Cluster
	// Home is the home directory of the administrator, whose default profile is the admin profile.
	Home string
	// Env is added to the environment of the members and of Ctl, for example to shift their clocks.
	Env []string
	// Binary, if set, is the program that the members run instead of the one under test.
	Binary string
	args   []string
}

// NewManaged returns a cluster without members. Each member will get the flags in args.
func NewManaged(t *testing.T, args ...string) *ManagedCluster {
	t.Helper()
	return &ManagedCluster{Home: t.TempDir(), args: args}
}

// StartManaged creates a cluster with --init, enrolls n-1 further members, and waits until all are
// ready. The members are named m0, m1 and so on, and each gets the flags in args.
func StartManaged(t *testing.T, n int, args ...string) *ManagedCluster {
	t.Helper()
	c := NewManaged(t, args...)
	first := c.NewMember(t)
	c.Launch(t, first, slices.Concat(ListenFlags(first), []string{"--init=" + first.Client})...)
	first.AwaitReady(t)
	if n > 1 {
		token := c.TokenFile(t, "--for=member", fmt.Sprintf("--uses=%d", n-1))
		for range n - 1 {
			m := c.NewMember(t)
			c.Launch(t, m, slices.Concat(ListenFlags(m), []string{"--enroll-file=" + token})...)
		}
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
	}
	return c
}

// NewMember adds a member that has not been started.
func (c *ManagedCluster) NewMember(t *testing.T) *Member {
	t.Helper()
	m := NewMember(t, fmt.Sprintf("m%d", len(c.Members)))
	m.Scheme = "https"
	c.Members = append(c.Members, m)
	return m
}

// ListenFlags returns the flags that the first start of a managed member needs to share a machine.
func ListenFlags(m *Member) []string {
	return []string{"--name=" + m.Name, "--listen-client-urls=" + m.URL(m.Client), "--listen-peer-urls=" + m.URL(m.Peer)}
}

// Launch starts m without waiting for it. It passes no name, URL or token unless args has them, so
// it restarts a member from its saved settings. Use it instead of m.Launch.
func (c *ManagedCluster) Launch(t *testing.T, m *Member, args ...string) {
	t.Helper()
	m.Process = Start(t, m.Output, "", c.Environ(), cmp.Or(c.Binary, Muster), c.ServerArgs(m, args...)...)
}

// ServerArgs returns the arguments with which Launch starts m.
func (c *ManagedCluster) ServerArgs(m *Member, args ...string) []string {
	return slices.Concat([]string{"server", "--data-dir=" + m.Dir, "--dns-listen=" + m.DNS, "--bcrypt-cost=4"}, cluster.FastElections, c.args, args)
}

// HomeEnv returns the variables that make home the place of a program's profiles.
func HomeEnv(home string) []string {
	return []string{"HOME=" + home, "XDG_CONFIG_HOME=" + filepath.Join(home, ".config")}
}

// Environ returns the environment in which programs find the admin profile.
func (c *ManagedCluster) Environ() []string { return slices.Concat(HomeEnv(c.Home), c.Env) }

// TryCtl runs `muster ctl` as the administrator. It names the default profile, so that ctl fails
// instead of using the default endpoint if the profile is missing.
func (c *ManagedCluster) TryCtl(t *testing.T, args ...string) Result {
	t.Helper()
	return RunProgram(t, append(c.Environ(), "MUSTERCTL_PROFILE=default"), "", Muster,
		append([]string{"ctl"}, args...)...)
}

// Ctl is like TryCtl, but requires success, and returns the standard output.
func (c *ManagedCluster) Ctl(t *testing.T, args ...string) string {
	t.Helper()
	r := c.TryCtl(t, args...)
	if r.Code != 0 {
		t.Fatalf("ctl %s: exit code %d\n%s%s", strings.Join(args, " "), r.Code, r.Stdout, r.Stderr)
	}
	return r.Stdout
}

// Shell returns a terminal of the administrator, with an empty working directory.
func (c *ManagedCluster) Shell(t *testing.T) *paste.Shell {
	t.Helper()
	sh := paste.NewShell(t, Muster)
	sh.Home, sh.Env = c.Home, append(c.Environ(), "MUSTERCTL_PROFILE=default")
	return sh
}

// AdvisedToken runs the `ctl token create` that advice prints, and returns the path of a file that
// holds the token.
func (c *ManagedCluster) AdvisedToken(t *testing.T, advice string, placeholders ...string) string {
	t.Helper()
	sh := c.Shell(t)
	sh.Run(t, paste.Command(t, advice, "muster ctl token create", placeholders...)+" > token")
	return filepath.Join(sh.Dir, "token")
}

// Token runs `ctl token create` with args, and returns the token.
func (c *ManagedCluster) Token(t *testing.T, args ...string) string {
	t.Helper()
	return strings.TrimSpace(c.Ctl(t, append([]string{"token", "create"}, args...)...))
}

// TokenFile is like Token, but returns the path of a file that holds the token.
func (c *ManagedCluster) TokenFile(t *testing.T, args ...string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte(c.Token(t, args...)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// Profile returns the directory of one of the administrator's profiles. The admin profile is named
// "default".
func (c *ManagedCluster) Profile(name string) string {
	return filepath.Join(c.Home, ".config", "muster", "profiles", name)
}

// ProfileTLS returns a configuration with the current PEM files of the profile in dir.
func ProfileTLS(t *testing.T, dir string) *tls.Config {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(Read(t, filepath.Join(dir, "ca.crt")))
	pair := Must[tls.Certificate](t)(tls.LoadX509KeyPair(filepath.Join(dir, "client.crt"),
		filepath.Join(dir, "client.key")))
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}
}

// FailedStart runs a member that must refuse to start, and requires its error to contain want.
// It returns the error.
func (c *ManagedCluster) FailedStart(t *testing.T, env []string, m *Member, want string, args ...string) string {
	t.Helper()
	r := RunProgram(t, env, "", Muster, c.ServerArgs(m, slices.Concat(ListenFlags(m), args)...)...)
	if r.Code == 0 || !strings.Contains(r.Stderr, want) {
		t.Fatalf("%s %v: exit code %d, want an error with %q:\n%s", m.Name, args, r.Code, want, r.Stderr)
	}
	return r.Stderr
}

// AwaitOutput repeats a ctl command until it succeeds and ok accepts its output.
func (c *ManagedCluster) AwaitOutput(t *testing.T, ok func(string) bool, args ...string) {
	t.Helper()
	cluster.Eventually(t, 2*WaitTimeout, 100*time.Millisecond,
		"the expected output of ctl "+strings.Join(args, " "), func() bool {
			r := c.TryCtl(t, args...)
			return r.Code == 0 && ok(r.Stdout)
		})
}

// Run runs several commands of `muster ctl` as the administrator.
func (c *ManagedCluster) Run(t *testing.T, commands ...string) {
	t.Helper()
	for _, command := range commands {
		c.Ctl(t, strings.Fields(command)...)
	}
}

// AdminShell returns a terminal of the cluster's administrator.
func (c *ManagedCluster) AdminShell(t *testing.T) *paste.Shell {
	t.Helper()
	sh := paste.NewShell(t, Muster)
	sh.Env = c.Environ()
	return sh
}

// AwaitIdentity waits until `ctl identity list` shows user in the given state.
func (c *ManagedCluster) AwaitIdentity(t *testing.T, user, state string) {
	t.Helper()
	c.AwaitOutput(t, func(out string) bool { return strings.Contains(out, user+", "+state) },
		"identity", "list", "--all")
}
