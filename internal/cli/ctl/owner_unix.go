//go:build unix

package ctl

import (
	"os"
	"syscall"
)

// ownedByCaller reports whether the file belongs to the user of this process.
func ownedByCaller(info os.FileInfo) bool {
	s, ok := info.Sys().(*syscall.Stat_t)
	return !ok || int(s.Uid) == os.Geteuid()
}
