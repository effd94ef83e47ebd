package sockets

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"strconv"
	"strings"
)

// inodes returns the sockets that a process has open.
func inodes(pid int) (map[uint32]bool, error) {
	dir := fmt.Sprintf("/proc/%d/fd/", pid)
	if pid == Self {
		dir = "/proc/self/fd/"
	}
	entries, err := os.ReadDir(dir)
	open := map[uint32]bool{}
	for _, entry := range entries {
		target, err := os.Readlink(dir + entry.Name())
		if errors.Is(err, fs.ErrPermission) {
			return nil, err
		}
		if number, ok := strings.CutPrefix(target, "socket:["); ok {
			inode, _ := strconv.ParseUint(strings.TrimSuffix(number, "]"), 10, 32)
			open[uint32(inode)] = true
		}
	}
	return open, err
}

// ForeignListeners returns the listening sockets of a process's network namespace. It returns none
// if that is the caller's namespace, or if the process may not be inspected.
func ForeignListeners(pid int) (found []Socket) {
	own, _ := os.Readlink("/proc/self/ns/net")
	if other, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", pid)); err != nil || other == own {
		return nil
	}

	for _, name := range []string{"tcp", "tcp6"} {
		table, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/%s", pid, name)) // IPv6 may be disabled
		found = append(found, parseListeners(string(table))...)
	}
	return found
}

// parseListeners returns the listeners in a table with the format of /proc/net/tcp or tcp6.
func parseListeners(table string) (found []Socket) {
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 10 || fields[3] != fmt.Sprintf("%02X", listen) {
			continue
		}

		// An address is printed as 32-bit words in the host's byte order.
		words, hexPort, _ := strings.Cut(fields[1], ":")
		var raw []byte
		for ; len(words) >= 8; words = words[8:] {
			word, _ := strconv.ParseUint(words[:8], 16, 32)
			raw = binary.NativeEndian.AppendUint32(raw, uint32(word))
		}
		ip, _ := netip.AddrFromSlice(raw)
		port, _ := strconv.ParseUint(hexPort, 16, 16)
		inode, _ := strconv.ParseUint(fields[9], 10, 32)
		found = append(found, Socket{netip.AddrPortFrom(ip.Unmap(), uint16(port)), uint32(inode)})
	}
	return found
}
