package ecosystem

import (
	"net"
	"os/exec"
	"path/filepath"
	"testing"
)

// Debian's python3-etcd3, of which the Debian package has no tests: the script goes through what it can do.
func TestPythonsEtcd3DoesAllItCan(t *testing.T) {
	file(t, "/usr/lib/python3/dist-packages/etcd3/__init__.py")
	eachEntrance(t, func(t *testing.T, e entrance, plain bool) {
		host, port, err := net.SplitHostPort(e.addr)
		if err != nil {
			t.Fatal(err)
		}
		args := []string{"testdata/python-etcd3.py", host, port}
		if !plain {
			args = append(args, filepath.Join(e.pki, "ca.crt"), e.user, e.password)
		}
		// Debian's own Python: another one doesn't have its packages.
		if out, err := exec.CommandContext(t.Context(), "/usr/bin/python3", args...).CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	})
}
