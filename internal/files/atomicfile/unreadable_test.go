package atomicfile_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
)

// unreadableDirs is a file system that acts as if all directories had mode 0733: writable but not
// readable.
type unreadableDirs struct{ vfs.FS }

func (unreadableDirs) SyncDir(string) error { return os.ErrPermission }

func TestWriteSucceedsInAnUnreadableDirectory(t *testing.T) {
	fsys, path := unreadableDirs{vfs.OS()}, filepath.Join(t.TempDir(), "new", "file")
	if err := vfs.EnsureDir(fsys, filepath.Dir(path)); err != nil {
		t.Fatal(err)
	}
	if err := atomicfile.WriteFile(path, atomicfile.Options{FS: fsys}, []byte("x")); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(path); err != nil || string(got) != "x" {
		t.Errorf("got %q, %v", got, err)
	}
}
