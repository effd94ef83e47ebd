package e2e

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

// A rootAuth holds root's credentials for a secured member.
type rootAuth struct {
	cluster.PKI
	password string
}

func rootLoginFor(address string) (rootAuth, bool) {
	e, ok := rootLogins.Load(address)
	if !ok {
		return rootAuth{}, false
	}
	return e.(rootAuth), true
}

// startSecured starts members with TLS and authentication, and waits until all are ready.
func startSecured(t *testing.T, members ...string) *Cluster {
	t.Helper()
	e := rootAuth{issue(t, members...), "open sesame"}
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte(e.password), 0o600); err != nil {
		t.Fatal(err)
	}
	c := newCluster(t, len(members), "--initial-root-password-file="+file, "--bcrypt-cost=4")
	c.Secure(e.PKI)
	for _, m := range c.Members {
		rootLogins.Store(m.Client, e)
		t.Cleanup(func() { rootLogins.Delete(m.Client) }) // a later test may get the same port
	}
	c.StartAll(t)
	return c
}

func (e rootAuth) configure(t *testing.T, cfg *clientv3.Config) {
	t.Helper()
	cfg.TLS, cfg.Username, cfg.Password = e.User("anne").Config(t), "root", e.password
}

// env returns the credentials as environment variables for etcdctl.
func (e rootAuth) env() []string {
	vars := []string{"ETCDCTL_USER=root:" + e.password}
	flags := e.User("anne").ClientFlags("")
	for i, flag := range flags {
		if name, ok := strings.CutPrefix(flag, "--"); ok {
			vars = append(vars, "ETCDCTL_"+strings.ToUpper(name)+"="+flags[i+1])
		}
	}
	return vars
}
