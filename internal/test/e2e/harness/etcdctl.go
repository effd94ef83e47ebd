package harness

import (
	"strings"
	"testing"
)

// Etcdctl runs etcd's command-line client. Its Path is usually that of the helper "etcdctl", which
// has the version in ../etcdctl/go.mod. An etcdctl on PATH could print different output.
type Etcdctl struct{ Path, Endpoints string }

// Env returns the variables that hold the endpoints, and root's credentials if they are needed.
func (e Etcdctl) Env() []string {
	vars := []string{"ETCDCTL_ENDPOINTS=" + e.Endpoints}
	first, _, _ := strings.Cut(e.Endpoints, ",")
	if login, ok := RootLoginFor(first); ok {
		vars = append(vars, login.Env()...)
	}
	return vars
}

// Run runs a command that must succeed and returns its stdout.
func (e Etcdctl) Run(t *testing.T, stdin string, args ...string) string {
	t.Helper()
	r := RunProgram(t, e.Env(), stdin, e.Path, args...)
	if r.Code != 0 {
		t.Fatalf("etcdctl %v exits with %d:\n%s%s", args, r.Code, r.Stdout, r.Stderr)
	}
	return r.Stdout
}

// Want runs a command that must succeed and print exactly out.
func (e Etcdctl) Want(t *testing.T, out string, args ...string) {
	t.Helper()
	if got := e.Run(t, "", args...); got != out {
		t.Errorf("etcdctl %v prints %q, want %q", args, got, out)
	}
}

// Fails runs a command that must exit with code and print message on standard error.
func (e Etcdctl) Fails(t *testing.T, code int, message string, args ...string) {
	t.Helper()
	if r := RunProgram(t, e.Env(), "", e.Path, args...); r.Code != code || !strings.Contains(r.Stderr, message) {
		t.Errorf("etcdctl %v exits with %d, %q; want %d, %q", args, r.Code, r.Stderr, code, message)
	}
}
