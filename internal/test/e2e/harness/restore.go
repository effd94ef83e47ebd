package harness

import (
	"archive/tar"
	"bytes"
	"compress/bzip2"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/internal/files/vfs"
)

// AlterCheckpoint changes a stopped member's state by replacing one string with another of the same
// length in the newest checkpoint. The rewritten checkpoint has valid checksums.
func AlterCheckpoint(t *testing.T, m *Member, text, other string) {
	t.Helper()
	dir, err := checkpoint.OpenDir(checkpoint.Config{FS: vfs.OS(), Dir: filepath.Join(m.Dir, "checkpoints")})
	if err != nil {
		t.Fatal(err)
	}
	newest, err := dir.Newest()
	if err != nil {
		t.Fatal(err)
	}
	r, err := dir.Open(newest.Index)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	type pair struct{ key, value []byte }
	var buckets []checkpoint.Bucket
	changed := 0
	for _, name := range r.Buckets() {
		var pairs []pair
		err := r.Each(name, func(k, v []byte) error {
			changed += bytes.Count(v, []byte(text))
			pairs = append(pairs, pair{bytes.Clone(k), bytes.ReplaceAll(v, []byte(text), []byte(other))})
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		buckets = append(buckets, checkpoint.Bucket{Name: name, Pairs: func(yield func(k, v []byte) bool) {
			for _, p := range pairs {
				if !yield(p.key, p.value) {
					return
				}
			}
		}})
	}
	if changed != 1 {
		t.Fatalf("%q occurs %d times in the checkpoint of %s, want once", text, changed, m.Name)
	}
	var file bytes.Buffer
	if _, err := checkpoint.Write(&file, buckets); err != nil {
		t.Fatal(err)
	}
	name := filepath.Join(m.Dir, "checkpoints", fmt.Sprintf("%016x-%016x.db", newest.Index, newest.Term))
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := io.Copy(f, &file); err != nil {
		t.Fatal(err)
	}
}

const (
	DisputedKey            = "disputed"
	TrueValue, ForgedValue = "what was written", "what wasn't said"
)

// Relaunch starts the stopped members of c, and waits until all are ready.
func Relaunch(t *testing.T, c *Cluster) {
	t.Helper()
	c.StartAll(t)
}

// RestoreCluster takes a backup and, a little later, restores all members from it.
func RestoreCluster(t *testing.T, c *Cluster) {
	t.Helper()
	snapshot := func(args ...string) {
		t.Helper()
		r := RunProgram(t, nil, "", Muster,
			append([]string{"ctl", "--endpoints", c.Members[0].Client, "snapshot"}, args...)...)
		if r.Code != 0 {
			t.Fatalf("muster ctl snapshot %v: %s", args, r.Stderr)
		}
	}
	file := filepath.Join(t.TempDir(), "backup.db")
	snapshot("save", file)
	for _, m := range c.Members {
		m.Dir += "-restored"
		snapshot("restore", file, "--data-dir", m.Dir, "--name", m.Name, m.Args[0], "--initial-advertise-peer-urls", m.URL(m.Peer))
	}
	for _, m := range c.Members {
		m.Kill()
	}
	Relaunch(t, c)
}

// UnpackEtcd extracts the data directory of a real etcd that was killed right after its last write.
// That write is only in the log, because etcd commits its database every 100 ms.
func UnpackEtcd(t *testing.T, file string) (dir string) {
	t.Helper()
	f := Must[*os.File](t)(os.Open(file))
	defer f.Close()
	dir = t.TempDir()
	for r := tar.NewReader(bzip2.NewReader(f)); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return dir
		}
		if err != nil {
			t.Fatal(err)
		}
		to := filepath.Join(dir, h.Name)
		if h.Typeflag == tar.TypeDir {
			err = os.MkdirAll(to, 0o700)
		} else if out, oerr := os.Create(to); oerr == nil {
			_, err = io.Copy(out, r)
			err = errors.Join(err, out.Close())
		} else {
			err = oerr
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// RestoreElsewhere returns the flag that gives restored data a peer URL at which nothing listens. A
// member that starts at another URL probes the stored one, and the default may be the developer's.
func RestoreElsewhere(t *testing.T) string {
	return "--initial-advertise-peer-urls=http://" + FreePort(t)
}
