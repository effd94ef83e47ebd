package recovery_test

import (
	"errors"
	"os"
	"testing"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/nodetest"
	"github.com/musterhq/muster/core/node/recovery"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/files/vfs"
)

// smallPreallocFS limits preallocation to keep the test fast. A recovered log has 64 MiB segments,
// and each open would read all their zeros.
type smallPreallocFS struct{ vfs.FS }

func (d smallPreallocFS) OpenFile(name string, flag int, perm os.FileMode) (vfs.File, error) {
	f, err := d.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return smallPreallocFile{f}, nil
}

type smallPreallocFile struct{ vfs.File }

func (f smallPreallocFile) Preallocate(size int64) error { return f.File.Preallocate(min(size, 1<<14)) }

// The member holds the only copy of the data, so an interruption at any point must lose nothing.
func TestInterruptedRecoveryLosesNothingAndCanBeRerun(t *testing.T) {
	file := nodetest.Snapshot(t)
	errCut := errors.New("cut short")
	marked := 0
	for cut := 1; ; cut++ {
		disk, n := smallPreallocFS{vfs.NewMem()}, 0
		nodetest.WriteFile(t, disk, "/snap.db", file)
		three := restore.Config{FS: disk, Dir: "/data", Name: "a", SegmentBytes: 1 << 14, InitialCluster: map[string][]string{
			"a": {"http://a:1"}, "b": {"http://b:1"}, "c": {"http://c:1"},
		}}
		if _, err := restore.Snapshot(t.Context(), three, "/snap.db", restore.Options{}); err != nil {
			t.Fatal(err)
		}
		// These files describe the old cluster and must be deleted.
		about := []string{datadir.Bootstrap, datadir.Claims, datadir.Joiner}
		for _, name := range about {
			nodetest.WriteFile(t, disk, "/data/"+name, nil)
		}
		_, _, err := recovery.Recover(t.Context(), vfs.NewFault(disk, func(op vfs.Op) error {
			if op.Kind.Changes() {
				n++
			}
			if n >= cut {
				return errCut
			}
			return nil
		}), "/data", restore.Options{})
		if err != nil && !errors.Is(err, errCut) {
			t.Fatalf("cut at I/O %d: %v", cut, err)
		}
		switch v, err := node.StoppedState(disk, "/data"); {
		case errors.Is(err, node.ErrPartialRestore):
			marked++
		case err != nil:
			t.Fatalf("cut at I/O %d: %v, want ErrPartialRestore", cut, err)
		case v.KV.Keys() != 4:
			t.Fatalf("cut at I/O %d: %d keys instead of 4", cut, v.KV.Keys())
		}
		if _, _, err := recovery.Recover(t.Context(), disk, "/data", restore.Options{}); err != nil && !errors.Is(err, recovery.ErrAlone) {
			t.Fatalf("cut at I/O %d: second recovery: %v", cut, err)
		}
		v, err := node.StoppedState(disk, "/data")
		if err != nil || v.KV.Keys() != 4 || len(v.Members) != 1 {
			t.Fatalf("cut at I/O %d, after a second recovery: %+v, %v", cut, v, err)
		}
		for _, name := range about {
			if _, err := disk.Stat("/data/" + name); err == nil {
				t.Errorf("cut at I/O %d: %s is still there", cut, name)
			}
		}
		if n < cut {
			break
		}
	}
	if marked < 5 {
		t.Errorf("only %d power cuts happened after the recovery began", marked)
	}
}
