//go:build unix

package blob

import (
	"io/fs"
	"os"
	"syscall"
)

// foreignOwner returns the owner of a file, if this process is root and the owner is not.
func foreignOwner(info fs.FileInfo) (uid, gid int, ok bool) {
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok || os.Geteuid() != 0 || stat.Uid == 0 {
		return 0, 0, false
	}
	return int(stat.Uid), int(stat.Gid), true
}
