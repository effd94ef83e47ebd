package blob

import (
	"errors"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/files/vfs"
)

func newFolder(t *testing.T, o Options) *folder {
	t.Helper()
	s, err := Open(filepath.Join(t.TempDir(), "archive"), o)
	if err != nil {
		t.Fatal(err)
	}
	return s.(*folder)
}

func putText(t *testing.T, s Store, name string) error {
	return s.Put(t.Context(), name, strings.NewReader("text"), 4)
}

// tree returns the mode and the name of everything in a folder.
func tree(t *testing.T, f *folder) (entries []string) {
	t.Helper()
	err := fs.WalkDir(os.DirFS(f.root), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil {
			info, _ := entry.Info()
			entries = append(entries, info.Mode().String()+" "+name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return entries
}

func TestFolderIsPrivateAndKeepsNoEmptyDirectories(t *testing.T) {
	t.Parallel()
	f := newFolder(t, Options{})
	if err := errors.Join(putText(t, f, "a/b/c"), putText(t, f, "a/d"), f.Delete(t.Context(), "a/b/c")); err != nil {
		t.Fatal(err)
	}
	if got, want := tree(t, f), []string{"drwx------ .", "drwx------ a", "-rw------- a/d"}; !slices.Equal(got, want) {
		t.Errorf("the folder holds %q, want %q", got, want)
	}
	if err := f.Delete(t.Context(), "a/d"); err != nil || len(tree(t, f)) != 1 {
		t.Errorf("Delete = %v, and the folder holds %q; want only the root", err, tree(t, f))
	}
}

func TestFolderHidesTemporaryFilesAndRemovesAbandonedOnes(t *testing.T) {
	t.Parallel()
	f := newFolder(t, Options{})
	old := time.Now().Add(-2 * tempLifetime)
	for name, modified := range map[string]time.Time{"a/" + tempPrefix + "1": old, tempPrefix + "2": time.Now(), ".keep": old, "lost+found/x": old} {
		file := f.path(name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600), os.Chtimes(file, modified, modified)); err != nil {
			t.Fatal(err)
		}
	}
	before := tree(t, f)
	if objects, err := f.List(t.Context(), ""); err != nil || len(objects) > 0 || !slices.Equal(tree(t, f), before) {
		t.Errorf("List = %v, %v; want no objects and no changes", objects, err)
	}
	if err := putText(t, f, "x"); err != nil {
		t.Fatal(err)
	}
	want := []string{"drwx------ .", "-rw------- .keep", "-rw------- " + tempPrefix + "2", "drwx------ lost+found", "-rw------- lost+found/x", "-rw------- x"}
	if got := tree(t, f); !slices.Equal(got, want) {
		t.Errorf("the folder holds %q, want %q", got, want)
	}
}

func TestFolderKeepsWholeObjectsThroughAPowerCut(t *testing.T) {
	t.Parallel()
	f, mem, rng := newFolder(t, Options{}), vfs.NewMem(), rand.New(rand.NewPCG(1, 2))
	read := func(mode vfs.CrashMode) (string, error) {
		file, err := mem.Crash(rng, mode).OpenFile(f.path("a/b/c"), os.O_RDONLY, 0)
		if err != nil {
			return "", err
		}
		data, err := io.ReadAll(file)
		return string(data), err
	}
	f.fs = vfs.NewFault(mem, func(op vfs.Op) error {
		for _, mode := range []vfs.CrashMode{vfs.CrashDrop, vfs.CrashRandom, vfs.CrashTorn, vfs.CrashKeep} {
			if text, err := read(mode); err == nil && text != "text" {
				t.Errorf("a %v crash before %v leaves %q", mode, op.Kind, text)
			}
		}
		return nil
	})
	if err := putText(t, f, "a/b/c"); err != nil {
		t.Fatal(err)
	}
	if text, err := read(vfs.CrashDrop); text != "text" {
		t.Errorf("a crash after Put leaves %q, %v", text, err)
	}
}

func TestFolderErrorsNameARemedy(t *testing.T) {
	t.Parallel()
	for cause, want := range map[error]struct {
		remedy    string
		permanent bool
	}{
		syscall.EACCES: {"give this user access", true}, syscall.EROFS: {"ReadWritePaths", true},
		syscall.ENOTDIR: {"path of a folder", true}, syscall.ENOSPC: {"free some space", false},
	} {
		f := newFolder(t, Options{})
		f.fs = vfs.NewFault(vfs.NewMem(), func(vfs.Op) error { return cause })
		if err := putText(t, f, "a"); !errors.Is(err, cause) || IsPermanent(err) != want.permanent || !strings.Contains(err.Error(), want.remedy) {
			t.Errorf("Put = %v (permanent: %v), want %+v", err, IsPermanent(err), want)
		}
	}
}

func TestFolderCallsEndWhenTheDiskHangs(t *testing.T) {
	t.Parallel()
	f, mem := newFolder(t, Options{}), vfs.NewMem()
	f.fs = mem
	if err := putText(t, f, "a"); err != nil {
		t.Fatal(err)
	}
	f.fs = vfs.NewFault(mem, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead || op.Kind == vfs.OpSync || op.Kind == vfs.OpRemove {
			<-t.Context().Done()
		}
		return nil
	})
	r, err := f.Get(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	f.timeout = 20 * time.Millisecond
	_, err = io.ReadAll(r)
	for i, err := range []error{err, putText(t, f, "b"), f.Delete(t.Context(), "a")} {
		if !errors.Is(err, ErrStalled) || IsPermanent(err) {
			t.Errorf("call %d = %v, want ErrStalled", i, err)
		}
	}
}
