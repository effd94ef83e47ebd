package config

import (
	"net"
	"os"
	"os/user"
	"slices"
	"strconv"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

func isWritable(path string) bool { return unix.Access(path, unix.W_OK) == nil }

// isTaken reports whether another user than the daemon's listens on an address, or on one that
// overlaps it. The daemon's user is this one, or for root also the packages' user.
func isTaken(at *net.TCPAddr) bool {
	own := []string{strconv.Itoa(os.Geteuid())}
	if packaged, err := user.Lookup("muster"); err == nil && os.Geteuid() == 0 {
		own = append(own, packaged.Uid)
	}

	// Without a table, no port counts as taken.
	proc, _ := procfs.NewDefaultFS()
	v4, _ := proc.NetTCP()  //nolint:staticcheck // netlink is not worth a dependency for one scan
	v6, _ := proc.NetTCP6() //nolint:staticcheck // likewise
	for _, s := range slices.Concat(v4, v6) {
		isOthers := s.St == unix.BPF_TCP_LISTEN && !slices.Contains(own, strconv.FormatUint(s.UID, 10))
		if isOthers && int(s.LocalPort) == at.Port && overlaps(at.IP, s.LocalAddr) {
			return true
		}
	}
	return false
}
