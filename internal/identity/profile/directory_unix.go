//go:build unix && !aix && !solaris

package profile

import (
	"errors"
	"io/fs"
	"os"
	"syscall"

	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
)

const (
	hasModes = true
	// openNonblocking keeps a named pipe in place of a file from blocking the reader.
	openNonblocking = syscall.O_NONBLOCK
)

// tryLock locks the directory itself, which leaves no file behind.
func tryLock(root *os.Root) (unlock func(), err error) {
	f, err := root.Open(".")
	if err != nil {
		return nil, err
	}
	// Other errors mean that the file system, such as NFS, cannot lock a directory. The profile must
	// work there too.
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		_ = f.Close()
		return nil, vfs.ErrLocked
	}
	return func() { _ = f.Close() }, nil
}

// copyOwner gives f the owner of model, if this process is root.
func copyOwner(f atomicfile.OSFile, model fs.FileInfo) error {
	stat, ok := model.Sys().(*syscall.Stat_t)
	if !ok || os.Geteuid() != 0 || stat.Uid == 0 {
		return nil
	}
	return f.Chown(int(stat.Uid), int(stat.Gid))
}
