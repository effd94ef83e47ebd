package config

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"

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
	const local, state, uid, listening = 1, 3, 7, "0A"
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		text, _ := os.ReadFile(table) // without a table, no port counts as taken
		for line := range strings.Lines(string(text)) {
			fields := strings.Fields(line)
			if len(fields) <= uid || fields[state] != listening || slices.Contains(own, fields[uid]) {
				continue
			}
			if digits, ok := strings.CutSuffix(fields[local], fmt.Sprintf(":%04X", at.Port)); ok && overlaps(at.IP, kernelIP(digits)) {
				return true
			}
		}
	}
	return false
}

// kernelIP parses an address in /proc/net, which consists of 32-bit words in the host's byte order.
func kernelIP(digits string) net.IP {
	ip, _ := hex.DecodeString(digits) // an invalid address equals none
	for i := 0; i+4 <= len(ip); i += 4 {
		binary.NativeEndian.PutUint32(ip[i:], binary.BigEndian.Uint32(ip[i:]))
	}
	return ip
}
