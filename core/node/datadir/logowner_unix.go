//go:build unix

package datadir

import (
	"errors"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/files/vfs"
)

// inodeOf returns a file's inode number, or 0 if it is unknown.
func inodeOf(path string) uint64 {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return 0
	}
	return st.Ino
}

// changeTime returns when a symbolic link was made or last changed, or the zero time.
func changeTime(link string) time.Time {
	var st unix.Stat_t
	if unix.Lstat(link, &st) != nil {
		return time.Time{}
	}
	return time.Unix(st.Ctim.Unix())
}

// lockDir locks a directory itself, because a lock file in an empty log would count as data.
func lockDir(dir string) (io.Closer, error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	if err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
		return f, nil
	}
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = vfs.ErrLocked
	}
	return nil, errors.Join(err, f.Close())
}
