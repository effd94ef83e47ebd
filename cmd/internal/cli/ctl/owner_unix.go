//go:build unix

package ctl

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/musterhq/muster/core/node/datadir"
)

// ownedByCaller reports whether the file belongs to the user of this process.
func ownedByCaller(info os.FileInfo) bool {
	s, ok := info.Sys().(*syscall.Stat_t)
	return !ok || int(s.Uid) == os.Geteuid()
}

// keepOwner gives the files that root has written in a data directory to the member's user, who
// owns the lock file.
func keepOwner(dir string) error {
	info, err := os.Stat(filepath.Join(dir, datadir.Lock))
	if err != nil || ownedByCaller(info) || os.Geteuid() != 0 {
		return err
	}
	owner, _ := info.Sys().(*syscall.Stat_t)
	chown := func(dir string, wanted func(name string) bool) error {
		root, err := os.OpenRoot(dir)
		if err != nil {
			return err
		}
		entries, err := fs.ReadDir(root.FS(), ".")
		for _, e := range entries {
			if e.Type().IsRegular() && wanted(e.Name()) {
				err = errors.Join(err, root.Lchown(e.Name(), int(owner.Uid), int(owner.Gid)))
			}
		}
		return errors.Join(err, root.Close())
	}
	known := func(name string) bool { _, ok := datadir.RuleFor(name); return ok }
	all := func(string) bool { return true }
	return errors.Join(chown(dir, known), chown(filepath.Join(dir, datadir.Log), all), chown(filepath.Join(dir, datadir.Checkpoints), all))
}
