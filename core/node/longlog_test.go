package node

import (
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/files/vfs"
)

func TestAMemberStartsWithALogThatExceedsItsMemory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const memory, interval = 16 << 20, 4 << 20
		disk := &tightFS{FS: vfs.OS()}
		m := newClusterOn(t, 1, func(c *Config) {
			c.FS, c.NoSync = disk, true
			c.Memory, c.CheckpointBytes, c.SegmentBytes = memory, interval, 2<<20
		})[0]

		disk.tight.Store(true)
		for range 5 {
			m.rewrite(t, 4)
			m.compact(t)
		}
		want := m.View().KV.Rev()
		m.stop(t)
		disk.tight.Store(false)

		cfg := m.cfg
		if err := cfg.setDefaults(); err != nil {
			t.Fatal(err)
		}
		rec, err := recoverState(t.Context(), &cfg)
		if err != nil {
			t.Fatal(err)
		}
		loaded := 0
		for _, e := range rec.entries {
			loaded += len(e.Data)
		}
		if rec.replayBytes < memory || loaded > memory/logShare {
			t.Errorf("a start loads %d of %d bytes", loaded, rec.replayBytes)
		}
		if rec.log.Close() != nil || rec.unlock.Close() != nil {
			t.Fatal("cannot release the directory")
		}

		m.restart(t)
		m.ready(t)
		if got := m.View().KV.Rev(); got != want || len(m.get(t, "k")) != 1<<20 {
			t.Fatalf("the member has revision %d, want %d", got, want)
		}

		m.rewrite(t, 1)
		m.rewrite(t, 1)
		if _, err := m.ReadLog(datadir.FirstPosition.Index + 1).Next(m.View().Index); err != nil {
			t.Errorf("a backup has no time to read the long log: %v", err)
		}

		// The log stays overlong through a stop without a checkpoint.
		disk.tight.Store(true)
		m.stop(t)
		disk.tight.Store(false)
		m.cfg.CheckpointBytes = 2 * interval // more than the log has grown since the checkpoint
		m.restart(t)
		m.ready(t)

		<-time.After(releaseDelay)
		m.rewrite(t, 1)
		segments, err := filepath.Glob(filepath.Join(cfg.Dir, datadir.Log, "*.wal"))
		if err != nil || len(segments) > 6 {
			t.Errorf("the log has %d segments, %v", len(segments), err)
		}
	})
}
