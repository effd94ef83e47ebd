package ecosystem

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// The newest release of npm's etcd3 ships no tests, so this test runs the last published test suite
// against that release.
func TestNodesEtcd3PassesItsOwnSuite(t *testing.T) {
	slot.Parallel(t)
	node := prereq.Program(t, "node")
	modules, err := filepath.Abs("testdata/node/node_modules")
	if err != nil {
		t.Fatal(err)
	}
	prereq.File(t, filepath.Join(modules, "etcd3"))
	forEachEndpoint(t, func(t *testing.T, e testEndpoint, plain bool) {
		home := installSuite(t, modules, e)
		tests := []string{"crud", "transactions"}
		if *all {
			tests = []string{"client", "connection-pool", "crud", "lease", "lock", "namespacing", "range", "roles", "stm", "transactions", "watch"}
		}
		args := []string{
			filepath.Join(modules, "mocha/bin/mocha.js"), "--exit", "--timeout=10000",
			"--require", "./testdata/node/etcd3_suite.js", "--require", filepath.Join(home, "lib/test/_setup.js"),
		}
		// The library sends its host as TLS's server name, and Node.js refuses an IP address there.
		addr := strings.Replace(e.addr, "127.0.0.1", "localhost", 1)
		env := []string{"NODE_PATH=" + modules, "ETCD3=" + home, "ETCD_ADDR=" + addr, "ETCD_VERSION=3.7.3"}
		if plain {
			env = append(env, "PLAIN=1")
		} else {
			// Skip the tests that enable and disable authentication themselves. They run only in
			// the plain-text variant.
			tests = slices.DeleteFunc(tests, func(name string) bool { return name == "roles" || name == "connection-pool" })
			args = append(args, "--fgrep=#114", "--invert")
			env = append(env, "PASSWORD="+e.password)
		}
		for _, name := range tests {
			args = append(args, filepath.Join(home, "lib/test", name+".test.js"))
		}
		cmd := exec.CommandContext(t.Context(), node, args...)
		cmd.Env = append(cmd.Environ(), env...)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	})
}

// installSuite copies the suite next to the library, as upstream expects, and replaces its
// certificates with the member's.
func installSuite(t *testing.T, modules string, e testEndpoint) (home string) {
	t.Helper()
	home = filepath.Join(t.TempDir(), "etcd3")
	certs := filepath.Join(home, "src/test/certs")
	err := errors.Join(
		os.CopyFS(home, os.DirFS(filepath.Join(modules, "etcd3"))),
		os.CopyFS(filepath.Join(home, "lib/test"), os.DirFS(filepath.Join(modules, "etcd3-suite/lib/src/test"))),
		os.MkdirAll(filepath.Join(certs, "certs"), 0o700), os.MkdirAll(filepath.Join(certs, "private"), 0o700),
		os.Link(filepath.Join(e.pki, "ca.crt"), filepath.Join(certs, "certs/ca.crt")),
		os.Link(filepath.Join(e.pki, "m1/server.crt"), filepath.Join(certs, "certs/etcd0.localhost.crt")),
		os.Link(filepath.Join(e.pki, "m1/server.key"), filepath.Join(certs, "private/etcd0.localhost.key")),
	)
	if err != nil {
		t.Fatal(err)
	}
	return home
}
