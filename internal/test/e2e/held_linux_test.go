package e2e

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
)

// The kernel ends the command with the program that held its lock, but not what the command had started.
func TestNothingWorksOnUnderALockWhoseHolderWasKilled(t *testing.T) {
	c := startCluster(t, 1)
	p := start(t, program.NewOutput(), t.TempDir(), nil, muster, "ctl", "--endpoints="+strings.Join(c.Endpoints(), ","),
		"lock", "nightly", "--", "sh", "-c", "sleep 600 & echo pid $! .; wait")
	if err := p.AwaitLine(within(t, patience), " ."); err != nil {
		t.Fatal(err)
	}
	_, pid, _ := strings.Cut(p.Log(), "pid ")
	pid, _, _ = strings.Cut(pid, " ")
	running := func() bool {
		command, err := os.ReadFile("/proc/" + pid + "/cmdline")
		return err == nil && len(command) > 0 // one that has ended and waits to be reaped has none
	}
	eventually(t, "what the command has started to run", running) // for a moment it has no command line
	p.signal(t, syscall.SIGKILL)
	eventually(t, "what the command had started to end", func() bool { return !running() })
}
