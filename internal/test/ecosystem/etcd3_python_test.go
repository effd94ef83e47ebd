package ecosystem

import (
	"net"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// Debian's python3-etcd3 package ships no tests, so a script exercises the library's features.
func TestPythonEtcd3Features(t *testing.T) {
	slot.Parallel(t)
	prereq.File(t, "/usr/lib/python3/dist-packages/etcd3/__init__.py")
	forEachEndpoint(t, func(t *testing.T, e testEndpoint, plain bool) {
		host, port, err := net.SplitHostPort(e.addr)
		if err != nil {
			t.Fatal(err)
		}
		args := []string{"testdata/python-etcd3.py", host, port}
		if !plain {
			args = append(args, filepath.Join(e.pki, "ca.crt"), e.user, e.password)
		}
		// Only Debian's Python interpreter sees Debian's packages.
		if out, err := exec.CommandContext(t.Context(), "/usr/bin/python3", args...).CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	})
}
