//go:build !unix || aix || solaris

package profile

import (
	"io/fs"
	"os"
	"path/filepath"

	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
)

const (
	hasModes        = false
	openNonblocking = 0
)

// tryLock locks a file in the directory.
func tryLock(root *os.Root) (unlock func(), err error) {
	const name = "lock"
	lock, err := vfs.OS().Lock(filepath.Join(root.Name(), name))
	if err != nil {
		return nil, err
	}
	return func() {
		_ = lock.Close()
		_ = root.Remove(name) // fails on Windows while another process has the file open
	}, nil
}

func copyOwner(atomicfile.OSFile, fs.FileInfo) error { return nil }
