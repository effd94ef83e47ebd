//go:build unix

package blob

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

func TestRootWritesAsTheFoldersOwner(t *testing.T) {
	t.Parallel()
	prereq.Root(t)
	f, outside := newFolder(t, Options{}), t.TempDir()
	if err := errors.Join(os.Mkdir(f.root, 0o700), os.Chown(f.root, 7, 8), os.Symlink(outside, f.path("link")), putText(t, f, "a/b/c")); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"a", "a/b", "a/b/c"} {
		info, err := os.Stat(f.path(name))
		if err != nil {
			t.Fatal(err)
		}
		if uid, gid, _ := foreignOwner(info); uid != 7 || gid != 8 {
			t.Errorf("%s belongs to %d:%d", name, uid, gid)
		}
	}
	for _, name := range []string{"link/c", "link/b/c"} {
		err := putText(t, f, name)
		if entries, _ := os.ReadDir(outside); err == nil || len(entries) > 0 {
			t.Errorf("%s: got %v, and %v outside the folder", name, err, entries)
		}
	}
}

func TestListingNamesAnUnreadableFolder(t *testing.T) {
	t.Parallel()
	if os.Geteuid() == 0 {
		t.Skip("root may read everything")
	}
	f := newFolder(t, Options{})
	if err := errors.Join(putText(t, f, "b"), os.Mkdir(f.path("a"), 0)); err != nil {
		t.Fatal(err)
	}
	objects, err := f.List(t.Context(), "")
	if !errors.As(err, new(*DeniedError)) || !IsPermanent(err) || !strings.Contains(err.Error(), f.path("a")+":") || len(objects) != 1 {
		t.Errorf("got %v, %v", objects, err)
	}
}
