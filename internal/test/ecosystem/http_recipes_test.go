package ecosystem

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// The Python client connects through an agent, and the shell client connects directly. Both
// authenticate. The test fills the queue and holds the lock until both clients are waiting for the
// lock.
func TestPythonAndShellShareAQueueAndALockOverHTTP(t *testing.T) {
	slot.Parallel(t)
	python := prereq.Program(t, "/usr/bin/python3")
	prereq.Program(t, "curl")
	prereq.Program(t, "jq")
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	e, agent, dir, ctx := startEndpoint(t, "open sesame"), cluster.FreeAddr(t), t.TempDir(), t.Context()
	login := e.user + ":" + e.password
	startUntil(t, dir, "agent is ready", "agent", "--data-dir", "agent", "--endpoints", e.addr, "--user", login, "--http-listen", agent)
	client, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{e.addr}, Username: e.user, Password: e.password})
	check(err)
	defer client.Close()
	for i := range 12 {
		_, err := queue.New(client, "numbers").Put(ctx, queue.Message{Value: fmt.Append(nil, 1<<i)})
		check(err)
	}
	session, err := sdk.NewSession(ctx, client)
	check(err)
	_, err = lock.NewMutex(session, "total").Lock(ctx)
	check(err)
	examples, err := filepath.Abs("../../../examples/http-recipes")
	check(err)
	var workers sync.WaitGroup
	for _, w := range [][3]string{{python, "worker.py", agent}, {"sh", "worker.sh", e.addr}} {
		cmd := exec.CommandContext(ctx, w[0], filepath.Join(examples, w[1]), "http://"+w[2], login)
		cmd.Dir = dir
		workers.Go(func() {
			if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "with token 0.") {
				t.Errorf("%s: %v\n%s", w[1], err, out)
			}
		})
	}
	for line := (sdk.GetResult{}); line.Count < 3 && !t.Failed(); time.Sleep(10 * time.Millisecond) {
		line, err = client.Get(ctx, "total/", sdk.WithPrefix())
		check(err)
	}
	check(os.WriteFile(filepath.Join(dir, "total"), []byte("0\n"), 0o600))
	check(session.Close(ctx))
	workers.Wait()
	if total, _ := os.ReadFile(filepath.Join(dir, "total")); string(total) != "4095\n" {
		t.Errorf("the total is %q, want 4095", total)
	}
	for _, address := range []string{agent, e.addr} {
		if doc, _ := exec.CommandContext(ctx, "curl", "-s", address+"/v1/openapi.json").Output(); !strings.Contains(string(doc), `"/v1/queues/{name}/claim"`) {
			t.Errorf("the OpenAPI document of %s lacks the recipes", address)
		}
	}
}
