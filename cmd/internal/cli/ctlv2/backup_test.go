package ctlv2

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestBackupContainsAllAcknowledgedWrites(t *testing.T) {
	dir := t.TempDir()
	data, copied := filepath.Join(dir, "data"), filepath.Join(dir, "backups", "monday")
	server := mustertest.Start(t, 1, "--data-dir", data)
	for _, c := range []struct {
		args, says string
		code       int
	}{
		{"cluster-health", "cluster is healthy\n", 0},
		{"member list", " isLeader=true\n", 0},
		{"set /dir/k 1", "1\n", 0},
		{"mk /dir/k 2", "Error:  105: Key already exists (/dir/k) [2]\n", exitServer},
		{"update /dir/k 2", "2\n", 0},
		{"mkdir /empty", "", 0},
		{"ls --recursive --sort -p", "/dir/\n/dir/k\n/empty/\n", 0},
		{"watch --recursive --after-index 2 /dir", "[update] /dir/k\n2\n", 0},
	} {
		if out, code := run(t, "", append([]string{"--endpoints", server.Endpoints()[0]}, strings.Fields(c.args)...)...); code != c.code || !strings.HasSuffix(out, c.says) {
			t.Errorf("%s: exit %d, %q; want %d, %q", c.args, code, out, c.code, c.says)
		}
	}
	backup := func(to string) {
		t.Helper()
		if out, code := run(t, "", "backup", "--data-dir", data, "--backup-dir", to); code != 0 || out != "" {
			t.Fatalf("exit %d, %s", code, out)
		}
		state, err := node.StoppedState(vfs.OS(), to)
		if err != nil {
			t.Fatal(err)
		}
		if rev := state.KV.Rev(); rev != 4 {
			t.Errorf("the backup is at revision %d, want 4", rev)
		}
	}
	backup(copied + " of a member that runs")
	server.Kill(0)
	backup(copied)
	if left, err := os.ReadDir(filepath.Dir(copied)); err != nil || len(left) != 2 {
		t.Errorf("unexpected files next to the backups: %v, %v", left, err)
	}
	if out, code := run(t, "", "backup", "--data-dir", data, "--backup-dir", copied); code != exitError || !strings.Contains(out, "not empty") {
		t.Errorf("backup into an existing directory: exit %d, %s", code, out)
	}
	if out, code := run(t, "", "backup", "--data-dir", dir, "--backup-dir", copied+"2"); code != exitError || !strings.Contains(out, "not a member's data directory") {
		t.Errorf("backup of a directory without member data: exit %d, %s", code, out)
	}
}
