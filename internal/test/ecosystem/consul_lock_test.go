package ecosystem

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
)

// TestConsulLock runs `consul lock` as a mutex and as a semaphore.
func TestConsulLock(t *testing.T) {
	requireAll(t)
	onBothAgents(t, func(t *testing.T, c consulPort) {
		for _, limit := range []int{1, 2} {
			t.Run(fmt.Sprintf("%d at a time", limit), func(t *testing.T) { checkConsulLockLimit(t, c, limit) })
		}
		t.Run("losing the session stops the command", func(t *testing.T) {
			holder := launch(t, t.TempDir(), nil, findConsul(t), "lock", "-http-addr", c.addr, "-verbose", "-shell=false", "lost", "sleep", "600")
			eventually(t, "the command runs", func() bool { return strings.Contains(holder.Log(), "Starting handler") })
			_, session, _ := strings.Cut(fetch(t, "http://"+c.addr+"/v1/kv/lost/.lock"), `"Session":"`)
			session, _, _ = strings.Cut(session, `"`)
			c.expect("PUT session/destroy/" + session + " => 200 true")
			if !holder.ExitsWithin(roleTimeout) || !strings.Contains(holder.Log(), "Lock lost") {
				t.Error("the holder did not notice the loss")
			}
		})
	})
}

// checkConsulLockLimit starts more commands than may run at once, and ends them one at a time.
func checkConsulLockLimit(t *testing.T, c consulPort, limit int) {
	dir, prefix := t.TempDir(), fmt.Sprintf("jobs/%d", limit)
	contenders := map[string]*program.Process{}
	for i := range limit + 2 {
		name := fmt.Sprintf("%d.running", i)
		contenders[name] = launch(t, dir, nil, findConsul(t), "lock", "-http-addr", c.addr, "-verbose", "-child-exit-code", "-n", fmt.Sprint(limit), prefix,
			fmt.Sprintf("touch %s; test $(ls | wc -l) -le %d || exit 1; while test -e %[1]s; do sleep 0.05; done", name, limit))
	}
	for _, p := range contenders {
		eventually(t, "all contenders have started", func() bool { return strings.Contains(p.Log(), "Attempting lock acquisition") })
	}
	for len(contenders) > 0 {
		var running []os.DirEntry
		eventually(t, "all free slots are taken", func() bool {
			running, _ = os.ReadDir(dir)
			return len(running) == min(limit, len(contenders))
		})
		name := running[0].Name()
		if err := os.Remove(filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
		if p := contenders[name]; !p.ExitsWithin(roleTimeout) || !p.Cmd.ProcessState.Success() {
			t.Fatalf("%s failed", name)
		}
		delete(contenders, name)
	}
	c.expect(`GET session/list => 200 ^\[\]`)
}
