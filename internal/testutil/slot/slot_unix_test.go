//go:build unix

package slot

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
)

const occupantsEnv = "MUSTERTEST_OCCUPANTS"

func TestMain(m *testing.M) {
	LiftLimit()
	m.Run()
}

// occupy runs more tests than there are slots, and each has a subtest that needs a slot too. Every
// subtest has a file in dir while it runs, and counts the files.
func occupy(t *testing.T, dir string) {
	slots := perCore * runtime.NumCPU()
	for i := range 2 * slots {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			Parallel(t)
			t.Run("subtest", func(t *testing.T) {
				Parallel(t)
				file := must.Get(os.CreateTemp(dir, ""))
				defer os.Remove(file.Name())
				defer file.Close()

				<-time.After(50 * time.Millisecond) // the overlap is under test
				if running := len(must.Get(os.ReadDir(dir))); running > slots {
					t.Errorf("%d tests run at once, want at most %d", running, slots)
				}
			})
		})
	}
}

func TestProcessesShareTheSlots(t *testing.T) {
	if dir := os.Getenv(occupantsEnv); dir != "" {
		occupy(t, dir)
		return
	}

	env := append(os.Environ(), DirEnv+"="+t.TempDir(), occupantsEnv+"="+t.TempDir())
	var children []*exec.Cmd
	for range 3 {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=1m")
		cmd.Env, cmd.Stdout = env, t.Output()
		must.Do(t, cmd.Start())
		children = append(children, cmd)
	}
	for _, cmd := range children {
		must.Do(t, cmd.Wait())
	}
}

func TestNoSlotIsTakenWhileTheyAreWithheld(t *testing.T) {
	dir := t.TempDir()
	t.Setenv(DirEnv, dir)
	queue := must.Get(Withhold())
	taken := make(chan *os.File)
	go func() { taken <- must.Get(take(dir, 1)) }()

	select {
	case <-taken:
		t.Fatal("a slot was taken")
	case <-time.After(5 * pollInterval):
	}
	queue.Close()
	file := <-taken
	defer file.Close()
	if again := must.Get(lock(filepath.Join(dir, "0"), false)); again != nil {
		t.Error("the slot is not locked")
	}
}
