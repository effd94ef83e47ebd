package ops

import "syscall"

// diskSpace returns functions that read the available and total bytes of the file system of dir.
func diskSpace(dir string) (free, size func() float64) {
	read := func(of func(*syscall.Statfs_t) uint64) func() float64 {
		return func() float64 {
			var s syscall.Statfs_t
			if err := syscall.Statfs(dir, &s); err != nil {
				return 0
			}
			return float64(of(&s)) * float64(s.Bsize)
		}
	}
	return read(func(s *syscall.Statfs_t) uint64 { return s.Bavail }), read(func(s *syscall.Statfs_t) uint64 { return s.Blocks })
}
