//go:build unix

package server

import "syscall"

// maxConns returns the limit on client connections. It reserves a fifth of the file descriptors for
// the log, checkpoints, peers and other uses. The Go runtime has already raised the soft limit to
// the hard limit.
func maxConns() int {
	var r syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &r); err != nil {
		return defaultMaxConns
	}
	return int(max(16, min(uint64(r.Cur)/5*4, defaultMaxConns)))
}
