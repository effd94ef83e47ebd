//go:build unix && !aix && !solaris

package profile

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

func TestAProfileIsPrivate(t *testing.T) {
	t.Parallel()
	dir := enrollAt(t, startMember(t), newDir(t)).Dir()
	for name, loose := range map[string]os.FileMode{".": 0o770, keyFile: 0o640, recordFile: 0o604, caFile: 0o622, certFile: 0o660} {
		path := filepath.Join(dir, name)
		info, err := os.Stat(path)
		check(t, err)
		if info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %v", name, info.Mode())
		}
		check(t, os.Chmod(path, loose))
		_, err = Open(dir)
		wantError(t, err, "chmod -R go= "+dir)
		check(t, os.Chmod(path, info.Mode()))
	}
}

func TestSymbolicLinksDoNotLeadOutOfAProfile(t *testing.T) {
	t.Parallel()
	p := enrollAt(t, startMember(t), newDir(t))
	outside := t.TempDir()
	writeFiles(t, outside, map[string]string{"file": "precious", "key": files(t, p.Dir())[keyFile]})
	link := func(name, target string) {
		check(t, os.RemoveAll(filepath.Join(p.Dir(), name)))
		check(t, os.Symlink(filepath.Join(outside, target), filepath.Join(p.Dir(), name)))
	}
	for _, name := range []string{tempFile, certFile, caFile} {
		link(name, "file")
	}
	check(t, p.Renew(t.Context()))
	check(t, p.Problem())
	checkComplete(t, p.Dir())
	if got := files(t, outside)["file"]; got != "precious" {
		t.Errorf("the target of the links now holds %q", got)
	}
	link(keyFile, "key")
	_, err := Open(p.Dir())
	wantError(t, err, "damaged")
}

func TestRootKeepsTheOwner(t *testing.T) {
	t.Parallel()
	prereq.Root(t)
	const owner = 4242
	dir := newDir(t)
	writeFiles(t, dir, nil)
	if err := os.Chown(dir, owner, owner); err != nil {
		t.Fatal(err)
	}
	check(t, enrollAt(t, startMember(t), dir).Renew(t.Context()))
	for name := range files(t, dir) {
		info, err := os.Stat(filepath.Join(dir, name))
		check(t, err)
		if stat := info.Sys().(*syscall.Stat_t); stat.Uid != owner || stat.Gid != owner {
			t.Errorf("%s belongs to %d:%d", name, stat.Uid, stat.Gid)
		}
	}
}
