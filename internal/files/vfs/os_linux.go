package vfs

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

func syncData(f *os.File) error {
	for {
		err := unix.Fdatasync(int(f.Fd()))
		if !errors.Is(err, unix.EINTR) {
			return wrap("fdatasync", f.Name(), err)
		}
	}
}

// allocate reserves disk space for the byte range [from, to) of f. The result done is false if the
// file system does not support reserving space.
func allocate(f *os.File, from, to int64) (done bool, err error) {
	for {
		err := unix.Fallocate(int(f.Fd()), 0, from, to-from)
		switch {
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.EOPNOTSUPP), errors.Is(err, unix.ENOSYS):
			return false, nil
		default:
			return err == nil, wrap("fallocate", f.Name(), err)
		}
	}
}

func freeBytes(dir string) (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, wrap("statfs", dir, err)
	}
	return st.Bavail * uint64(st.Bsize), nil
}

// Written returns the offset of a hole that extends to the end of the file. It moves the file's offset.
func (f osFile) Written() (end int64, ok bool) {
	end, err := f.Seek(0, unix.SEEK_HOLE)
	if err != nil {
		return 0, false
	}
	_, err = f.Seek(end, unix.SEEK_DATA)
	return end, errors.Is(err, unix.ENXIO)
}
