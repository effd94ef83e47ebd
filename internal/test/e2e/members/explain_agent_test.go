package members

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestExplainWorksThroughAnAgentWhileMembersFail(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3, "--bcrypt-cost=4")
	direct := incident{t, c.Members[0], c.Members[0]}
	for _, command := range []string{"put k v", "user add root:secret", "user grant-role root root", "auth enable"} {
		direct.ctl(strings.Fields(command)...)
	}
	socket := "unix://" + filepath.Join(t.TempDir(), "s")
	direct.background("agent", "--data-dir=.", "--user=root:secret", "--etcd-listen="+socket,
		"--endpoints="+c.Members[0].Client+","+c.Members[1].Client+","+c.Members[2].Client)
	explain := func(flags ...string) func() string {
		return func() string {
			r := harness.RunProgram(t, nil, "", harness.Muster,
				append([]string{"ctl", "--endpoints=" + socket, "explain", "key", "k"}, flags...)...)
			return r.Stdout + r.Stderr
		}
	}
	direct.await("Authentication is enabled…through an agent", explain())
	direct.await(`k holds "v"`, explain("--user=root:secret"))
	c.Members[0].Stop(t)
	direct.await(`k holds "v"…m1 did not answer`, explain("--user=root:secret"))
	c.Members[1].Stop(t)
	direct.await(`k holds "v"…cannot reach a quorum`, explain("--user=root:secret"))
}
