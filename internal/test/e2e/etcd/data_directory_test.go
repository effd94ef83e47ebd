package etcd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// newRoot returns a directory that looks like the root of a freshly formatted volume.
func newRoot(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "lost+found"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if _, err := os.Stat(filepath.Join(dir, "lost+found")); err != nil {
			t.Errorf("lost+found was removed: %v", err)
		}
	})
	return dir
}

func TestDataMayLiveAtAVolumesRoot(t *testing.T) {
	slot.Parallel(t)
	first := harness.NewMember(t, "m1", "--unsafe-no-fsync", "--wal-dir="+newRoot(t))
	first.Dir = newRoot(t)
	first.Start(t)
	harness.Put(t, harness.Connect(t, first.Client), "k", "kept")
	first.Stop(t)
	first.Start(t)
	file := filepath.Join(t.TempDir(), "backup.db")
	if r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+first.Client,
		"snapshot", "save", file); r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	first.Stop(t)

	files, err := filepath.Glob("testdata/etcd/killed-*.tar.bz2")
	if err != nil || len(files) == 0 {
		t.Fatalf("%v, %v", files, err)
	}
	for _, begin := range [][]string{
		{"ctl", "snapshot", "restore", file}, {"import", harness.UnpackEtcd(t, files[0])},
	} {
		m := harness.NewMember(t, "m1", "--unsafe-no-fsync")
		m.Dir = newRoot(t)
		args := append(begin, "--name=m1", "--initial-advertise-peer-urls=http://"+m.Peer, "--data-dir="+m.Dir)
		if r := harness.RunProgram(t, nil, "", harness.Muster, args...); r.Code != 0 {
			t.Errorf("%v exits %d: %s", args, r.Code, r.Stderr)
			continue
		}
		if left, err := filepath.Glob(m.Dir + "/*.tmp"); err != nil || len(left) > 0 {
			t.Errorf("left over: %v, %v", left, err)
		}
		m.Start(t)
		m.Stop(t)
	}
}

// The test invokes the binary under the names of etcd's tools, one after another. Each tool must
// find the files that the previous one wrote.
func TestRestoreAndStartUnderEtcdToolNames(t *testing.T) {
	slot.Parallel(t)
	old := harness.NewMember(t, "old", "--unsafe-no-fsync")
	old.Start(t)
	harness.Put(t, harness.Connect(t, old.Client), "k", "kept")
	home := t.TempDir()
	if r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+old.Client, "snapshot", "save",
		filepath.Join(home, "backup.db")); r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	old.Stop(t)
	for _, name := range []string{"etcd", "etcdctl", "etcdutl"} {
		if err := os.Symlink(harness.Muster, filepath.Join(home, name)); err != nil {
			t.Fatal(err)
		}
	}
	for tool, name := range map[string]string{"etcdutl": "m1", "etcdctl": "default"} {
		p := harness.Start(t, old.Output, home, nil, filepath.Join(home, tool),
			"snapshot", "restore", "backup.db", "--name="+name, harness.RestoreElsewhere(t))
		if s := p.Wait(t, harness.WaitTimeout); !s.Success() {
			t.Fatalf("%s: %v: %s", tool, s, p.Log())
		}
		client := harness.FreePort(t)
		m := &harness.Member{Name: name, Client: client}
		m.Process = harness.Start(t, old.Output, home, nil, filepath.Join(home, "etcd"), "--name="+name,
			"--unsafe-no-fsync", "--dns-listen=",
			"--listen-client-urls=http://"+client, "--advertise-client-urls=http://"+client, "--listen-peer-urls=http://127.0.0.1:0")
		m.AwaitReady(t)
		r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+client,
			"get", "k", "--print-value-only")
		if strings.TrimSpace(r.Stdout) != "kept" {
			t.Errorf("%s restored, and etcd has %q: %s", tool, r.Stdout, r.Stderr)
		}
		m.Stop(t)
	}
}
