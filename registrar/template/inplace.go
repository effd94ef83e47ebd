package template

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"
)

// readOnly reports whether err means that a file or directory may not be changed.
func readOnly(err error) bool {
	return errors.Is(err, syscall.EROFS) || errors.Is(err, fs.ErrPermission)
}

// openExisting opens the regular file that old describes for writing. If the agent owns the file, it
// does so even if the mode, such as 0444, forbids writing.
func openExisting(path string, old fs.FileInfo) (*os.File, error) {
	f, denied := openSame(path, old, os.O_WRONLY)
	if !errors.Is(denied, fs.ErrPermission) || old.Mode()&0o200 != 0 {
		return f, denied
	}
	handle, err := openSame(path, old, os.O_RDONLY)
	if err != nil {
		return nil, denied
	}
	defer func() { _ = handle.Close() }() // nothing was written to it
	if handle.Chmod(old.Mode()|0o200) != nil {
		return nil, denied
	}
	f, err = openSame(path, old, os.O_WRONLY)
	if failed := handle.Chmod(old.Mode()); failed != nil && err == nil {
		return nil, errors.Join(failed, f.Close())
	}
	return f, err
}

// openSame opens path if it is still the file that old describes.
func openSame(path string, old fs.FileInfo, flag int) (*os.File, error) {
	f, err := os.OpenFile(path, flag, 0)
	if err != nil {
		return nil, err
	}
	if now, err := f.Stat(); err != nil || !os.SameFile(old, now) {
		return nil, errors.Join(cmp.Or(err, fmt.Errorf("another program has just replaced %s", path)), f.Close())
	}
	return f, nil
}

func writable(path string, old fs.FileInfo) bool {
	f, err := openExisting(path, old)
	return err == nil && f.Close() == nil
}

// overwrite writes data into the existing destination, which keeps its inode. A reader may see
// a mixture of the old and the new content meanwhile.
func (j *job) overwrite(old fs.FileInfo, data []byte) (err error) {
	f, err := openExisting(j.Dest, old)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := setOwner(f, j.uid, j.gid); err != nil {
		return err
	}
	if j.mode != 0 && j.mode != old.Mode().Perm() {
		if err := f.Chmod(j.mode); err != nil {
			return err
		}
	}
	// Grow the file first, so that a full disk leaves the old content intact.
	size := min(old.Size(), int64(len(data)))
	if _, err := f.WriteAt(data[size:], size); err != nil {
		return errors.Join(err, f.Truncate(old.Size()))
	}
	if _, err := f.WriteAt(data[:size], 0); err != nil {
		return err
	}
	return errors.Join(f.Truncate(int64(len(data))), f.Sync())
}

// withCandidate calls approve with the path of a private file that holds data. It prefers the
// destination's directory, from which relative paths in the file resolve. It writes no file if there
// is no check command to read it.
func (j *job) withCandidate(data []byte, approve func(path string) error) error {
	if len(j.Check) == 0 {
		return approve("")
	}
	_ = os.Remove(j.tempPath()) // if this fails, the exclusive open below fails too
	f, err := os.OpenFile(j.tempPath(), os.O_CREATE|os.O_WRONLY|os.O_EXCL, 0o600)
	if err != nil {
		if f, err = os.CreateTemp("", "muster-template-*"); err != nil {
			return err
		}
	}
	defer func() { _ = os.Remove(f.Name()) }() // a leftover file is private and harmless
	_, err = f.Write(data)
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	return approve(f.Name())
}
