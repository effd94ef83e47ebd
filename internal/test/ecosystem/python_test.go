package ecosystem

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// python runs Debian's Python, the only interpreter that sees Debian's packages.
func python(t *testing.T, env []string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "/usr/bin/python3", args...)
	cmd.Env = append(cmd.Environ(), env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("python3 %v: %v\n%s", args, err, out)
	}
}

func TestPythonEtcdReadsWritesWatchesAndLocks(t *testing.T) {
	slot.Parallel(t)
	prereq.File(t, "/usr/lib/python3/dist-packages/etcd/client.py")
	python(t, nil, append([]string{"testdata/python-etcd.py"}, mustertest.Start(t, 3).Endpoints()...)...)
}

// The program in docs/reference/json.md runs unmodified and waits while another client holds its
// lock.
func TestDocumentedPythonReadsAndLocks(t *testing.T) {
	slot.Parallel(t)
	python := prereq.Program(t, "python3")
	client := mustertest.Start(t, 1).Client()
	session, err := sdk.NewSession(t.Context(), client)
	if err != nil {
		t.Fatal(err)
	}
	defer session.Close(context.Background())
	held, err := lock.NewMutex(session, "nightly").Lock(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	text := strings.Replace(codeBlockIn(t, "reference/json.md", "python"), "http://127.0.0.1:2379", client.Endpoints()[0], 1)
	p := launch(t, dir, nil, python, write(t, dir, "job.py", text))
	awaitOutput(t, p, "app/greeting is hello")
	eventually(t, "the client is waiting for the lock", func() bool {
		r, err := client.Get(t.Context(), "nightly/", sdk.WithPrefix())
		return err == nil && r.Count == 2
	})
	if strings.Contains(p.Log(), "report") {
		t.Error("the program produced output while another client held the lock")
	}
	if err := held.Unlock(t.Context()); err != nil {
		t.Fatal(err)
	}
	awaitOutput(t, p, "report is written: True")
}

// This test runs the example in docs/guides/login.md as root.
func TestDocumentedPythonLogsIn(t *testing.T) {
	slot.Parallel(t)
	python, e := prereq.Program(t, "python3"), startEndpoint(t, "open sesame")
	if out, err := exec.CommandContext(t.Context(), muster, "pki", "--dir", e.pki, "issue", "client", "anne").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	text := strings.NewReplacer("anne:pw", "root:open sesame", "127.0.0.1:2379", e.addr).Replace(codeBlockIn(t, "guides/login.md", "python"))
	p := launch(t, filepath.Dir(e.pki), nil, python, "-c", text)
	awaitOutput(t, p, `{"header":{"cluster_id"`)
}

// This test runs the test suite of python-etcd, which starts three instances of a program named
// etcd and kills some of them. The suite's authentication tests are excluded, because they expect
// the responses of etcd versions before 2.3.
func TestPythonEtcdsOwnTestsPass(t *testing.T) {
	requireAll(t)
	prereq.File(t, "/usr/lib/python3/dist-packages/etcd/tests/integration/test_simple.py")
	prereq.File(t, "/usr/lib/python3/dist-packages/nose/tools/__init__.py")
	dir := t.TempDir()
	if err := os.Symlink(muster, filepath.Join(dir, "etcd")); err != nil {
		t.Fatal(err)
	}
	env := []string{"PATH=" + dir + ":" + os.Getenv("PATH"), "TMPDIR=" + dir}
	python(t, env, "-W", "ignore", "-m", "unittest", "etcd.tests.integration.test_simple")
}
