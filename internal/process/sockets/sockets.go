// Package sockets reads the kernel's table of TCP sockets, which needs no privileges and makes no
// connection. Only Linux has that table. It is read through netlink, or from /proc where a sandbox
// or the kernel does not offer that.
package sockets

import (
	"net"
	"net/netip"
	"slices"
)

// A Socket is a TCP socket.
type Socket struct {
	Addr netip.AddrPort // the local address, never IPv4-mapped
	// Inode identifies the socket. It is 0 for a connection that no process has accepted yet.
	Inode uint32
}

// These are sets of states, with the kernel's number of each state as its bit.
const (
	connected = 1<<1 | 1<<8 // ESTABLISHED and CLOSE_WAIT
	listening = 1 << 10
)

// Listeners returns the listening sockets of this network namespace. With netlink, its cost does
// not depend on the number of connections.
func Listeners() ([]Socket, error) { return list(listening, 0) }

// Connections returns the connections of this network namespace that have the given local port,
// and that the local side has not closed.
func Connections(port uint16) ([]Socket, error) { return list(connected, port) }

// list is like dump, but falls back to /proc.
func list(states uint32, port uint16) ([]Socket, error) {
	if found, err := dump(states, port); err == nil {
		return found, nil
	}
	return readProc("self", states, port)
}

// Self stands for the calling process, whose ID differs in the /proc of an outer PID namespace.
const Self = 0

// HeldBy returns those of the sockets that a process has open. Without CAP_SYS_PTRACE, it fails
// with [io/fs.ErrPermission] for another user's process.
func HeldBy(pid int, among []Socket) ([]Socket, error) {
	open, err := inodes(pid)
	return slices.DeleteFunc(slices.Clone(among), func(s Socket) bool { return !open[s.Inode] }), err
}

// IsLocal reports whether ip is an address of this network namespace. A wildcard listener accepts
// connections only to those, although [Table.HasListener] matches it with any address.
func IsLocal(ip netip.Addr) bool {
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip, 0)))
	return err == nil && conn.Close() == nil
}
