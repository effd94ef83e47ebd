package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// entrances has, by their addresses, the members that don't let everybody in: connect and etcdctl come there as root.
var entrances sync.Map

// entrance is what root shows.
type entrance struct {
	issued
	password string
}

func entranceOf(address string) (entrance, bool) {
	e, ok := entrances.Load(address)
	if !ok {
		return entrance{}, false
	}
	return e.(entrance), true
}

// startSecured returns once all members serve, over TLS and to users alone.
func startSecured(t *testing.T, members ...string) *Cluster {
	t.Helper()
	e := entrance{issue(t, members...), "open sesame"}
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte(e.password), 0o600); err != nil {
		t.Fatal(err)
	}
	c := newCluster(t, len(members), "--initial-root-password-file="+file, "--bcrypt-cost=4")
	c.secure(e.issued)
	for _, m := range c.Members {
		entrances.Store(m.Client, e)
		m.Launch(t)
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
	}
	return c
}

func (e entrance) open(t *testing.T, cfg *clientv3.Config) {
	t.Helper()
	cfg.TLS, cfg.Username, cfg.Password = e.config(t, "anne"), "root", e.password
}

// env is the same for etcdctl.
func (e entrance) env() []string {
	vars := []string{"ETCDCTL_USER=root:" + e.password}
	for i, flag := range e.ctl("anne") {
		if name, ok := strings.CutPrefix(flag, "--"); ok {
			vars = append(vars, "ETCDCTL_"+strings.ToUpper(name)+"="+e.ctl("anne")[i+1])
		}
	}
	return vars
}
