package daemonid

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
)

func TestTestsDoNotUseTheDevelopersDataDirectories(t *testing.T) {
	const system = "/var/lib/muster-agent"
	t.Setenv("HOME", "/home/ann")
	t.Setenv("XDG_STATE_HOME", "")
	t.Setenv(program.StateEnv, "")
	want := filepath.FromSlash("/home/ann/.local/state/muster-agent")
	if os.Geteuid() == 0 {
		want = system
	}
	if got := DefaultDataDir(system, os.Getenv); got != want || SystemDataDir(system) != system {
		t.Errorf("outside tests: got %s and %s, want %s and %s", got, SystemDataDir(system), want, system)
	}

	program.HideProfiles()
	child, err := program.Start(program.NewOutput(), "", nil, "sh", "-c", "echo $"+program.StateEnv+"/muster-agent")
	if err != nil {
		t.Fatal(err)
	}
	<-child.Done
	for _, dir := range []string{DefaultDataDir(system, os.Getenv), SystemDataDir(system), child.Log()} {
		if !strings.HasPrefix(dir, filepath.Join(os.TempDir(), "muster-state-")) {
			t.Errorf("in a test: got %q, want a temporary directory", dir)
		}
	}
}
