package blob

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/internal/files/vfs"
)

// An ownedFS lets root write in another user's folder. It gives what it creates to that user, who
// could not read it otherwise, and it follows none of that user's symbolic links out of the folder.
type ownedFS struct {
	vfs.FS
	root     *os.Root
	uid, gid int
}

// writeFS returns the file system through which to create objects, and a function that closes it.
func (f *folder) writeFS() (_ vfs.FS, done func(), _ error) {
	if info, err := os.Stat(f.root); err == nil {
		if uid, gid, ok := foreignOwner(info); ok && info.IsDir() {
			root, err := os.OpenRoot(f.root)
			return ownedFS{f.fs, root, uid, gid}, func() { _ = root.Close() }, err
		}
	}
	return f.fs, func() {}, nil
}

func (o ownedFS) relative(name string) string {
	return filepath.Join(".", strings.TrimPrefix(name, o.root.Name()))
}

// give changes the owner of f. It ignores failures, because some file systems have no owners, and
// a file server may not trust root.
func (o ownedFS) give(f *os.File) { _ = f.Chown(o.uid, o.gid) }

func (o ownedFS) OpenFile(name string, flag int, perm os.FileMode) (vfs.File, error) {
	f, err := o.root.OpenFile(o.relative(name), flag|os.O_CREATE|os.O_EXCL, perm)
	if err != nil {
		return nil, err
	}
	o.give(f)
	return ownedFile{f}, nil
}

// MkdirAll creates only dir itself; [vfs.EnsureDir] calls it for each level.
func (o ownedFS) MkdirAll(dir string, perm os.FileMode) error {
	if err := o.root.Mkdir(o.relative(dir), perm); err != nil {
		return err
	}
	// The dot makes this fail if a file has taken the directory's place.
	f, err := o.root.Open(o.relative(dir) + "/.")
	if err != nil {
		return err
	}
	o.give(f)
	return f.Close()
}

func (o ownedFS) Remove(name string) error { return o.root.Remove(o.relative(name)) }

func (o ownedFS) Rename(oldname, newname string) error {
	return o.root.Rename(o.relative(oldname), o.relative(newname))
}

type ownedFile struct{ *os.File }

func (ownedFile) Preallocate(int64) error { return errors.ErrUnsupported }

func (f ownedFile) Size() (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}
