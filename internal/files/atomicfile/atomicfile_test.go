package atomicfile

import (
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/musterhq/muster/internal/files/vfs"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, fs vfs.FS, path string) string {
	t.Helper()
	f, err := fs.OpenFile(path, os.O_RDONLY, 0)
	check(t, err)
	data, err := io.ReadAll(f)
	check(t, errors.Join(err, f.Close()))
	return string(data)
}

// TestFailureAtEachStep fails each file system operation in turn, until the write succeeds.
func TestFailureAtEachStep(t *testing.T) {
	broken := errors.New("broken")
	for step, err := int64(1), broken; err != nil; step++ {
		disk := vfs.NewMem()
		check(t, vfs.EnsureDir(disk, "/d"))
		check(t, WriteFile("/d/f", Options{FS: disk}, []byte("old")))
		err = WriteFile("/d/f", Options{FS: vfs.NewFault(disk, func(op vfs.Op) error {
			if op.Seq == step {
				return broken
			}
			return nil
		})}, []byte("new"))
		if names, _ := disk.ReadDir("/d"); len(names) != 1 {
			t.Errorf("step %d: the directory holds %v", step, names)
		}
		for seed := range uint64(30) {
			crashed := disk.Crash(rand.New(rand.NewPCG(seed, 0)), vfs.CrashMode(seed%3))
			if got := read(t, crashed, "/d/f"); got != "new" && (err == nil || got != "old") {
				t.Fatalf("step %d, error %v: after a crash the file holds %q", step, err, got)
			}
		}
	}
}

func TestRejectedWriteKeepsDestination(t *testing.T) {
	rejected := errors.New("rejected")
	for want, o := range map[error]Options{
		os.ErrExist: {Exclusive: true},
		rejected:    {BeforeRename: func() error { return rejected }},
	} {
		path := filepath.Join(t.TempDir(), "f")
		check(t, WriteFile(path, Options{Exclusive: true}, []byte("old")))
		err := WriteFile(path, o, []byte("new"))
		names, _ := vfs.OS().ReadDir(filepath.Dir(path))
		if got := read(t, vfs.OS(), path); !errors.Is(err, want) || got != "old" || len(names) != 1 {
			t.Errorf("error %v, content %q, files %v; want %v and only the old file", err, got, names, want)
		}
	}
}

func TestTempIsNotReusedAndHasItsModeBeforeRename(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("needs Unix modes and symbolic links")
	}
	t.Chdir(t.TempDir())
	check(t, errors.Join(os.WriteFile("other", []byte("other"), 0o600), os.Symlink("other", "temp")))
	check(t, WriteFile("f", Options{Temp: "temp", Mode: 0o666, BeforeRename: func() error {
		info, err := os.Lstat("temp")
		if err == nil && info.Mode() != 0o666 {
			t.Errorf("mode = %v, want 0666", info.Mode())
		}
		return err
	}}, []byte("new")))
	if f, other := read(t, vfs.OS(), "f"), read(t, vfs.OS(), "other"); f != "new" || other != "other" {
		t.Errorf("the destination holds %q and the link's target %q", f, other)
	}
}
