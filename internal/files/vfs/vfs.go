package vfs

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
)

// Permissions of everything Muster creates in a data directory.
const (
	DirPerm  os.FileMode = 0o700
	FilePerm os.FileMode = 0o600
)

// ErrLocked means that the lock is already held, by this or another process.
var ErrLocked = errors.New("file is locked by another process")

// FS is a file system. Names are paths in the form of package filepath.
type FS interface {
	// OpenFile opens a file as os.OpenFile does.
	OpenFile(name string, flag int, perm os.FileMode) (File, error)
	// MkdirAll creates dir and its missing parents; see EnsureDir for doing so durably.
	MkdirAll(dir string, perm os.FileMode) error
	// Remove removes a file or an empty directory.
	Remove(name string) error
	// Rename renames oldname to newname, replacing any file there. It is atomic within one
	// directory.
	Rename(oldname, newname string) error
	// ReadDir returns the sorted base names in dir. It omits lost+found, so that the root of a new
	// volume counts as empty.
	ReadDir(dir string) ([]string, error)
	Stat(name string) (Info, error)
	// SyncDir makes the entries of the directory dir durable.
	SyncDir(dir string) error
	// Lock creates name if needed and locks it exclusively until the result is closed or the
	// process exits. If the lock is held, it returns ErrLocked without waiting.
	Lock(name string) (io.Closer, error)
	// Free returns the number of bytes available to this process on the file system of dir.
	Free(dir string) (uint64, error)
}

// File is an open file.
type File interface {
	io.Reader
	io.Writer
	io.ReaderAt
	io.WriterAt
	io.Closer
	// Sync makes the contents and size durable, using fdatasync where available.
	Sync() error
	Truncate(size int64) error
	// Preallocate extends the file to size with allocated space that reads as zeros. It never
	// shrinks the file or changes existing data.
	Preallocate(size int64) error
	Size() (int64, error)
}

// Info is the result of Stat.
type Info struct {
	Size  int64
	IsDir bool
}

// IsFull reports whether err means that a disk is full or a disk quota is exceeded.
func IsFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// EnsureDir creates dir and its missing parents, and makes each new directory entry durable.
func EnsureDir(fsys FS, dir string) error {
	dir = filepath.Clean(dir)
	switch info, err := fsys.Stat(dir); {
	case err == nil && info.IsDir:
		// The process that created dir may have died before syncing its parent.
		return SyncParent(fsys, dir)
	case err == nil:
		return fmt.Errorf("%s is a file, but a directory is required: move or remove the file", dir)
	case !errors.Is(err, os.ErrNotExist):
		return err
	}
	parent := filepath.Dir(dir)
	if parent != dir {
		if err := EnsureDir(fsys, parent); err != nil {
			return err
		}
	}
	if err := fsys.MkdirAll(dir, DirPerm); err != nil {
		return err
	}
	return SyncParent(fsys, dir)
}

// SyncParent makes the directory entry for path durable by syncing the parent directory. It does
// nothing if the process may not read that directory, or if the file system cannot sync
// directories.
func SyncParent(fsys FS, path string) error {
	if err := fsys.SyncDir(filepath.Dir(path)); !errors.Is(err, os.ErrPermission) && !errors.Is(err, syscall.EINVAL) {
		return err
	}
	return nil
}
