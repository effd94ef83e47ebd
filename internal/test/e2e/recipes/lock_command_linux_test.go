package recipes

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// When the lock holder dies, the kernel kills only the holder's command. The command's children
// must be terminated as well.
func TestKillingLockHolderEndsCommandsChildren(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1)
	p := harness.Start(t, program.NewOutput(), t.TempDir(), nil, harness.Muster, "ctl",
		"--endpoints="+strings.Join(c.Endpoints(), ","),
		"lock", "nightly", "--", "sh", "-c", "sleep 600 & echo pid $! .; wait")
	p.Await(t, harness.WaitTimeout, " .")
	_, pid, _ := strings.Cut(p.Log(), "pid ")
	pid, _, _ = strings.Cut(pid, " ")
	running := func() bool {
		command, err := os.ReadFile("/proc/" + pid + "/cmdline")
		return err == nil && len(command) > 0 // a zombie has an empty command line
	}
	// Poll, because the child's command line is briefly empty while it starts.
	harness.Eventually(t, "the command's child to run", running)
	p.Signal(t, syscall.SIGKILL)
	harness.Eventually(t, "the command's child to exit", func() bool { return !running() })
}
