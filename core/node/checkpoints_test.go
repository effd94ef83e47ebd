package node

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/files/vfs"
)

// tightFS is a file system with enough free space for the log, but not always for a checkpoint.
type tightFS struct {
	vfs.FS
	tight  atomic.Bool
	failed atomic.Int64
}

func (f *tightFS) Free(dir string) (uint64, error) {
	if !f.tight.Load() {
		return f.FS.Free(dir)
	}
	f.failed.Add(1)
	return 1000, nil
}

func TestFailedCheckpointIsRetriedWithBackoff(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		disk := &tightFS{FS: vfs.OS()}
		m := newClusterOn(t, 1, func(c *Config) { c.FS, c.CheckpointBytes, c.NoSync = disk, 1<<10, true })[0]
		disk.tight.Store(true)
		first := m.Checkpoints.List()[0].Index
		put := func() {
			t.Helper()
			if err := m.put(t, "k", strings.Repeat("x", 1<<10)); err != nil {
				t.Fatal(err)
			}
			<-time.After(minCheckpointBackoff / 20)
		}
		began, puts := time.Now(), 0
		for ; disk.failed.Load() < 2; puts++ {
			put()
		}
		if took := time.Since(began); took < minCheckpointBackoff {
			t.Errorf("the second try came after %v and %d puts, want a pause of %v", took, puts, minCheckpointBackoff)
		}
		disk.tight.Store(false)
		for m.Checkpoints.List()[0].Index == first {
			put()
		}
	})
}

// A damaged checkpoint must be replaced immediately: the next regular checkpoint may be days later,
// and further damage would leave no valid one.
func TestADamagedCheckpointIsReplacedAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newCluster(t, 1)[0]
		for i := range 2 {
			if err := m.put(t, "k", strings.Repeat("x", i+1)); err != nil {
				t.Fatal(err)
			}
			m.stop(t) // takes a checkpoint
			m.restart(t)
			m.ready(t)
		}
		newest := m.Checkpoints.List()[0]
		dir := filepath.Join(m.cfg.Dir, datadir.Checkpoints)
		m.stop(t)
		names, err := os.ReadDir(dir)
		if err != nil || len(names) != 2 {
			t.Fatalf("%d checkpoints, %v", len(names), err)
		}
		if err := os.Truncate(filepath.Join(dir, names[1].Name()), newest.Size/2); err != nil {
			t.Fatal(err)
		}
		m.restart(t)
		m.ready(t)
		eventually(t, func() error {
			if len(m.Checkpoints.List()) < 2 {
				return errNotYet
			}
			return nil
		}, errNotYet)
		if got := m.get(t, "k"); got != "xx" {
			t.Errorf("got %q", got)
		}
	})
}
