package sockets

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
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
func ForeignListeners(pid int) []Socket { return readForeign(pid, listening, 0) }

// ForeignConnections is to [Connections] what [ForeignListeners] is to [Listeners].
func ForeignConnections(pid int, port uint16) []Socket { return readForeign(pid, connected, port) }

func readForeign(pid int, states uint32, port uint16) []Socket {
	own, _ := os.Readlink("/proc/self/ns/net")
	if other, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", pid)); err != nil || other == own {
		return nil
	}

	found, _ := readProc(strconv.Itoa(pid), states, port) // the process may have exited
	return found
}

// readProc is like dump, but reads the table of a process in /proc. Unlike /proc/net, that stays
// visible under systemd's ProcSubset=pid.
func readProc(process string, states uint32, port uint16) ([]Socket, error) {
	v4, err := os.ReadFile("/proc/" + process + "/net/tcp")
	if err != nil {
		return nil, err
	}
	v6, err := os.ReadFile("/proc/" + process + "/net/tcp6")
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // IPv6 may be disabled
		return nil, err
	}

	found := parseTable(string(v4)+string(v6), states)
	return slices.DeleteFunc(found, func(s Socket) bool { return port != 0 && s.Addr.Port() != port }), nil
}

// parseTable returns the sockets whose states are in a bit set, from a table with the format of
// /proc/net/tcp or tcp6.
func parseTable(table string, states uint32) (found []Socket) {
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 10 {
			continue
		}
		if state, err := strconv.ParseUint(fields[3], 16, 8); err != nil || states&(1<<state) == 0 {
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
