package harness

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

// rootLogins maps the addresses of secured members to the credentials that connect and etcdctl use.
var rootLogins sync.Map

// A RootAuth holds root's credentials for a secured member.
type RootAuth struct {
	cluster.PKI
	password string
}

// RootLoginFor returns root's credentials, if StartSecured started the member at address.
func RootLoginFor(address string) (RootAuth, bool) {
	e, ok := rootLogins.Load(address)
	if !ok {
		return RootAuth{}, false
	}
	return e.(RootAuth), true
}

// StartSecured starts members with TLS and authentication, and waits until all are ready.
func StartSecured(t *testing.T, members ...string) *Cluster {
	t.Helper()
	e := RootAuth{IssueCertificates(t, members...), "open sesame"}
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte(e.password), 0o600); err != nil {
		t.Fatal(err)
	}
	c := NewCluster(t, len(members), "--initial-root-password-file="+file, "--bcrypt-cost=4")
	c.Secure(e.PKI)
	for _, m := range c.Members {
		rootLogins.Store(m.Client, e)
		t.Cleanup(func() { rootLogins.Delete(m.Client) }) // a later test may get the same port
	}
	c.StartAll(t)
	return c
}

func (e RootAuth) configure(t *testing.T, cfg *clientv3.Config) {
	t.Helper()
	cfg.TLS, cfg.Username, cfg.Password = e.User("anne").Config(t), "root", e.password
}

// Env returns the credentials as environment variables for etcdctl.
func (e RootAuth) Env() []string {
	vars := []string{"ETCDCTL_USER=root:" + e.password}
	flags := e.User("anne").ClientFlags("")
	for i, flag := range flags {
		if name, ok := strings.CutPrefix(flag, "--"); ok {
			vars = append(vars, "ETCDCTL_"+strings.ToUpper(name)+"="+flags[i+1])
		}
	}
	return vars
}

// EnableAuth creates the root user, enables authentication and runs the ctl commands as root.
func EnableAuth(t *testing.T, m *Member, commands ...string) {
	t.Helper()
	for _, c := range append([]string{"user add root:p", "role add root", "user grant-role root root", "auth enable"}, commands...) {
		CtlAsRoot(t, m, c)
	}
}

// CtlAsRoot runs a command of `muster ctl` as the root user that EnableAuth creates.
func CtlAsRoot(t *testing.T, m *Member, command string) {
	t.Helper()
	args := append([]string{"ctl", "--endpoints=" + m.Client}, strings.Fields(command)...)
	if !strings.HasPrefix(command, "auth") && !strings.Contains(command, " root") {
		args = append(args, "--user=root:p")
	}
	if r := RunProgram(t, nil, "", Muster, args...); r.Code != 0 {
		t.Fatalf("%s: %s", command, r.Stderr)
	}
}

// IssueCertificates returns certificates for the members and for the user anne.
func IssueCertificates(t *testing.T, members ...string) cluster.PKI {
	t.Helper()
	d := cluster.NewPKI(t, members...)
	d.Run(t, "issue", "client", "anne")
	return d
}
