package vfs

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"
)

// OS returns the operating system's file system.
func OS() FS { return osFS{} }

type osFS struct{}

func (osFS) OpenFile(name string, flag int, perm os.FileMode) (File, error) {
	f, err := openFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return osFile{f}, nil
}

func (osFS) MkdirAll(dir string, perm os.FileMode) error { return os.MkdirAll(dir, perm) }
func (osFS) Remove(name string) error                    { return os.Remove(name) }
func (osFS) Rename(oldname, newname string) error        { return os.Rename(oldname, newname) }
func (osFS) Free(dir string) (uint64, error)             { return freeBytes(dir) }

func (osFS) ReadDir(dir string) ([]string, error) {
	d, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	names, err := d.Readdirnames(-1)
	cerr := d.Close()
	if err == nil {
		err = cerr
	}
	slices.Sort(names)
	return slices.DeleteFunc(names, func(name string) bool { return name == "lost+found" }), err
}

func (osFS) Stat(name string) (Info, error) {
	fi, err := os.Stat(name)
	if err != nil {
		return Info{}, err
	}
	return Info{Size: fi.Size(), IsDir: fi.IsDir()}, nil
}

func (osFS) SyncDir(dir string) error { return syncDir(dir) }

func (osFS) Lock(name string) (io.Closer, error) {
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, FilePerm)
	if err != nil {
		return nil, err
	}
	err = lockFile(f)
	if errors.Is(err, ErrLocked) { // the holder may only be testing whether the file is locked
		time.Sleep(lockRetryDelay)
		err = lockFile(f)
	}
	if err != nil {
		_ = f.Close() // the lock error is the one to report
		return nil, fmt.Errorf("lock %s: %w", name, err)
	}
	return f, nil // closing the descriptor releases the lock
}

// lockRetryDelay is the time between Lock's two attempts.
const lockRetryDelay = 20 * time.Millisecond

// osFile adapts *os.File to File.
type osFile struct{ *os.File }

func (f osFile) Sync() error { return syncData(f.File) }

func (f osFile) Size() (int64, error) {
	fi, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return fi.Size(), nil
}

func (f osFile) Preallocate(size int64) error {
	have, err := f.Size()
	if err != nil || have >= size {
		return err
	}
	done, err := allocate(f.File, have, size)
	if err != nil || done {
		return err
	}
	// The system cannot reserve space, so write zeros. Later writes within the preallocated size
	// must neither run out of space nor change the file's size.
	zeros := make([]byte, min(size-have, 1<<20))
	for off := have; off < size; {
		n, err := f.WriteAt(zeros[:min(size-off, int64(len(zeros)))], off)
		if err != nil {
			return err
		}
		off += int64(n)
	}
	return nil
}
