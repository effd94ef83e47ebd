package recovery_test

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/nodetest"
	"github.com/musterhq/muster/core/node/recovery"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/files/vfs"
)

// restoreMember makes /data the directory of member a, in a cluster with the other members.
func restoreMember(t *testing.T, disk vfs.FS, others ...string) error {
	t.Helper()
	nodetest.WriteFile(t, disk, "/snap.db", nodetest.Snapshot(t))
	cfg := restore.Config{FS: disk, Dir: "/data", Name: "a", SegmentBytes: 1 << 14, InitialCluster: map[string][]string{}}
	for _, name := range append(others, "a") {
		cfg.InitialCluster[name] = []string{"http://" + name + ":1"}
	}
	_, err := restore.Snapshot(t.Context(), cfg, "/snap.db", restore.Options{})
	return err
}

func survivor(t *testing.T, others ...string) vfs.FS {
	t.Helper()
	disk := smallPreallocFS{vfs.NewMem()}
	if err := restoreMember(t, disk, others...); err != nil {
		t.Fatal(err)
	}
	return disk
}

// contents returns the files under dir by path.
func contents(t *testing.T, disk vfs.FS, dir string) map[string]string {
	t.Helper()
	names, err := disk.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for _, name := range names {
		path := filepath.Join(dir, name)
		if info, _ := disk.Stat(path); info.IsDir {
			maps.Copy(files, contents(t, disk, path))
			continue
		}
		b, err := datadir.ReadFile(disk, path)
		if err != nil {
			t.Fatal(err)
		}
		files[path] = string(b)
	}
	return files
}

// fullFS reports that the disk has no free space.
type fullFS struct{ vfs.FS }

func (fullFS) Free(string) (uint64, error) { return 0, nil }

func TestSurveysAndRefusalsChangeNothing(t *testing.T) {
	recoverIn := func(disk vfs.FS) error {
		_, _, err := recovery.Recover(t.Context(), disk, "/data", restore.Options{})
		return err
	}
	for name, c := range map[string]struct {
		disk vfs.FS
		run  func(vfs.FS) error
		want error
	}{
		"survey": {survivor(t, "b"), func(disk vfs.FS) error {
			_, err := recovery.Survey(disk, "/data")
			return err
		}, nil},
		"only member": {survivor(t), recoverIn, recovery.ErrAlone},
		"full disk":   {fullFS{survivor(t, "b")}, recoverIn, checkpoint.ErrNoSpace},
		"running member": {survivor(t, "b"), func(disk vfs.FS) error {
			lock, err := datadir.Acquire(disk, "/data")
			if err != nil {
				return err
			}
			return errors.Join(recoverIn(disk), lock.Close())
		}, vfs.ErrLocked},
		"wrong options": {survivor(t, "b"), func(disk vfs.FS) error {
			_, _, err := recovery.Recover(t.Context(), disk, "/data", restore.Options{BumpRevision: 1})
			return err
		}, restore.ErrBadBump},
		"restore over a member":   {survivor(t, "b"), func(disk vfs.FS) error { return restoreMember(t, disk) }, restore.ErrDirInUse},
		"restore over a recovery": {interrupted(t), func(disk vfs.FS) error { return restoreMember(t, disk) }, datadir.ErrUnfinished},
	} {
		before := contents(t, c.disk, "/data")
		if err := c.run(c.disk); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
		if after := contents(t, c.disk, "/data"); !maps.Equal(before, after) {
			t.Errorf("%s changed the directory, which had %v and has %v", name, slices.Sorted(maps.Keys(before)), slices.Sorted(maps.Keys(after)))
		}
	}
}

// interrupted returns a disk on which a recovery stopped just after it had written its marker.
func interrupted(t *testing.T) vfs.FS {
	t.Helper()
	disk := survivor(t, "b")
	_, _, err := recovery.Recover(t.Context(), vfs.NewFault(disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpRemove {
			return os.ErrDeadlineExceeded
		}
		return nil
	}), "/data", restore.Options{})
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("the recovery was not interrupted: %v", err)
	}
	return disk
}

func TestInterruptedRecoveryCanBeSurveyedAndSaysHowToFinish(t *testing.T) {
	disk := interrupted(t)
	if s, err := recovery.Survey(disk, "/data"); err != nil || s.Revision != 14 {
		t.Errorf("survey: %+v, %v", s, err)
	}
	if _, err := node.StoppedState(disk, "/data"); err == nil || !strings.Contains(err.Error(), "cluster recover --data-dir /data") {
		t.Errorf("the error does not name the command: %v", err)
	}
}

func TestRecoveryKeepsTheOperatorsFiles(t *testing.T) {
	disk := survivor(t, "b")
	kept := []string{"notes.txt", "pki/keyring.json", "pki.old-20260101T000000.000Z/keyring.json", "checkpoints/saved/copy.db"}
	removed := []string{datadir.Logins, datadir.Logins + ".tmp", datadir.Starts + ".tmp"}
	for _, name := range slices.Concat(kept, removed) {
		if err := vfs.EnsureDir(disk, filepath.Dir("/data/"+name)); err != nil {
			t.Fatal(err)
		}
		nodetest.WriteFile(t, disk, "/data/"+name, []byte("x"))
	}
	if _, _, err := recovery.Recover(t.Context(), disk, "/data", restore.Options{}); err != nil {
		t.Fatal(err)
	}
	files := contents(t, disk, "/data")
	for _, name := range slices.Concat(kept, removed) {
		if _, has := files["/data/"+name]; has != slices.Contains(kept, name) {
			t.Errorf("%s exists: %v", name, has)
		}
	}
}

// A member that waits to join leaves some files, but no data.
func TestRestoreAcceptsTheDirectoryOfAMemberThatNeverJoined(t *testing.T) {
	disk := vfs.NewMem()
	if err := vfs.EnsureDir(disk, "/data/"+datadir.Checkpoints); err != nil {
		t.Fatal(err)
	}
	nodetest.WriteFile(t, disk, "/data/"+datadir.Joiner, []byte("x"))
	lock, err := datadir.Acquire(disk, "/data")
	if err != nil {
		t.Fatal(err)
	}
	if err := restoreMember(t, disk); !errors.Is(err, vfs.ErrLocked) || datadir.CheckFinished(disk, "/data") != nil {
		t.Fatalf("a restore beside the running member returned %v, or marked the directory", err)
	}
	if err := errors.Join(lock.Close(), restoreMember(t, disk)); err != nil {
		t.Fatal(err)
	}
	if _, has := contents(t, disk, "/data")["/data/"+datadir.Joiner]; has {
		t.Error("the joiner's file is still there")
	}
}
