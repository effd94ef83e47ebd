package restore_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/nodetest"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/files/vfs"
)

func begin(t *testing.T, fs vfs.FS, opts restore.Options) error {
	t.Helper()
	_, err := restore.Snapshot(t.Context(), restore.Config{
		FS: fs, Dir: "/data", Name: "new", InitialCluster: map[string][]string{"new": {"http://new:1"}}, SegmentBytes: 1 << 14,
	}, "/snap.db", opts)
	return err
}

// loadDataDir returns the state and the cluster ID that a starting member would load.
func loadDataDir(t *testing.T, fs vfs.FS) (v *machine.View, clusterID uint64) {
	t.Helper()
	log, rec, err := wal.Open(wal.Config{FS: fs, Dir: "/data/" + datadir.Log, SegmentSize: 1 << 14})
	if err != nil {
		t.Fatal(err)
	}
	ckpts, err := checkpoint.OpenDir(checkpoint.Config{FS: fs, Dir: "/data/" + datadir.Checkpoints})
	if err := errors.Join(err, log.Close()); err != nil {
		t.Fatal(err)
	}
	m, err := snapshot.Load(ckpts, machine.Config{}, rec.Start.Index)
	if err != nil {
		t.Fatal(err)
	}
	return m.Publish(), rec.Metadata.ClusterID
}

// If a restore is interrupted, a member that is then started in the same directory must not
// bootstrap an empty cluster.
func TestInterruptedRestoreIsMarkedAndCanBeRerun(t *testing.T) {
	file := nodetest.Snapshot(t)
	errCut := errors.New("cut short")
	begun := 0
	for cut := 1; ; cut++ {
		disk, n := vfs.NewMem(), 0
		nodetest.WriteFile(t, disk, "/snap.db", file)
		err := begin(t, vfs.NewFault(disk, func(op vfs.Op) error {
			if op.Kind.Changes() {
				n++
			}
			if n >= cut {
				return errCut
			}
			return nil
		}), restore.Options{})
		if err == nil {
			break
		}
		if !errors.Is(err, errCut) {
			t.Fatalf("cut at I/O %d: %v", cut, err)
		}
		names, err := disk.ReadDir("/data")
		// The restore is complete, though perhaps not yet durable.
		whole := err == nil && len(names) > 0 && !slices.Contains(names, datadir.Restoring)
		if whole {
			if v, _ := loadDataDir(t, disk); v.KV.Keys() != 4 {
				t.Fatalf("cut at I/O %d: files %v look like a complete restore, but hold %d keys instead of 4", cut, names, v.KV.Keys())
			}
		} else if len(names) > 0 {
			begun++
		}
		if err := begin(t, disk, restore.Options{}); err != nil && !(whole && errors.Is(err, restore.ErrDirInUse)) {
			t.Fatalf("cut at I/O %d: second restore: %v", cut, err)
		}
		if v, _ := loadDataDir(t, disk); v.KV.Keys() != 4 || len(v.Members) != 1 {
			t.Fatalf("cut at I/O %d, after a second restore: %d keys instead of 4, members %v", cut, v.KV.Keys(), v.Members)
		}
	}
	if begun < 5 {
		t.Errorf("only %d power cuts happened after the restore began", begun)
	}
}

func TestRestoreLeavesForeignFilesAlone(t *testing.T) {
	for _, found := range [][]string{{"letter"}, {datadir.Restoring, "letter"}} {
		disk := vfs.NewMem()
		nodetest.WriteFile(t, disk, "/snap.db", nodetest.Snapshot(t))
		if err := vfs.EnsureDir(disk, "/data"); err != nil {
			t.Fatal(err)
		}
		for _, name := range found {
			nodetest.WriteFile(t, disk, "/data/"+name, []byte("x"))
		}
		if err := begin(t, disk, restore.Options{}); !errors.Is(err, restore.ErrDirInUse) {
			t.Errorf("with %v in the directory: %v, want ErrDirInUse", found, err)
		}
	}
}

func TestADamagedSnapshotIsRefusedUnlessItsHashIsSkipped(t *testing.T) {
	whole := nodetest.Snapshot(t)
	wrong := bytes.Clone(whole)
	wrong[len(wrong)-1]++
	for _, c := range []struct {
		what string
		file []byte
		opts restore.Options
		want error
	}{
		{"whole", whole, restore.Options{}, nil},
		{"without a hash", whole[:len(whole)-32], restore.Options{}, snapshot.ErrNoDigest},
		{"without a hash, skipped", whole[:len(whole)-32], restore.Options{SkipHashCheck: true}, nil},
		{"cut short", whole[:len(whole)-1], restore.Options{}, snapshot.ErrTruncated},
		{"cut short, skipped", whole[:len(whole)-1], restore.Options{SkipHashCheck: true}, nil},
		{"with a wrong hash", wrong, restore.Options{}, checkpoint.ErrCorrupt},
		{"with a wrong hash, skipped", wrong, restore.Options{SkipHashCheck: true}, nil},
		{"a revision raised alone", whole, restore.Options{BumpRevision: 1}, restore.ErrBadBump},
		{"a history marked alone", whole, restore.Options{MarkCompacted: true}, restore.ErrBadBump},
	} {
		disk := vfs.NewMem()
		nodetest.WriteFile(t, disk, "/snap.db", c.file)
		if err := begin(t, disk, c.opts); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.what, err, c.want)
		}
	}
}

func TestMembersRestoredFromDifferentDataDontFormACluster(t *testing.T) {
	ids := map[uint64]bool{}
	for _, opts := range []restore.Options{{}, {}, {BumpRevision: 1000, MarkCompacted: true}} {
		disk := vfs.NewMem()
		nodetest.WriteFile(t, disk, "/snap.db", nodetest.Snapshot(t))
		if err := begin(t, disk, opts); err != nil {
			t.Fatal(err)
		}
		_, id := loadDataDir(t, disk)
		ids[id] = true
	}
	if len(ids) != 2 {
		t.Errorf("two identical snapshots and a different one gave %d cluster IDs, want 2", len(ids))
	}
}
