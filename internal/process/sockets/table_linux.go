package sockets

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A Table queries the kernel's TCP sockets through sock_diag(7). It is not safe for concurrent use.
type Table struct {
	fd int // -1 without netlink

	// Without netlink, these are the listeners in /proc, and when they were read.
	listeners []Socket
	read      time.Time
}

// procReuse is how long a Table reuses what it has read from /proc, so that a round of lookups reads
// the whole table only once.
const procReuse = 100 * time.Millisecond

// A diagRequest is a netlink header followed by the kernel's struct inet_diag_req_v2.
type diagRequest struct {
	header           unix.NlMsghdr
	family, protocol uint8
	_                [2]byte // extensions and padding
	states           uint32
	diagID
}

// A diagID is the kernel's struct inet_diag_sockid.
type diagID struct {
	localPort, remotePort [2]byte
	local, remote         [16]byte
	_                     uint32 // interface
	cookie                [2]uint32
}

// A diagSocket is the kernel's struct inet_diag_msg.
type diagSocket struct {
	_ [4]byte // family, state, timer and retransmissions
	diagID
	_     [4]uint32 // expiry, queues and user
	inode uint32
}

func newRequest(family uint8, port uint16) diagRequest {
	req := diagRequest{family: family, protocol: unix.IPPROTO_TCP}
	req.header.Len, req.header.Type = uint32(unsafe.Sizeof(req)), unix.SOCK_DIAG_BY_FAMILY
	req.header.Flags = unix.NLM_F_REQUEST
	binary.BigEndian.PutUint16(req.localPort[:], port)
	return req
}

// A diagReply is the beginning of a reply. The kernel discards the rest.
type diagReply struct {
	header unix.NlMsghdr
	errno  int32 // negated; valid if the type is NLMSG_ERROR
}

// Open opens the table of this network namespace.
func Open() (*Table, error) {
	if t, err := openNetlink(); err == nil {
		return t, nil
	}

	t := &Table{fd: -1}
	if err := t.refresh(); err != nil {
		return nil, err
	}
	return t, nil
}

func openNetlink() (*Table, error) {
	const kind = unix.SOCK_DGRAM | unix.SOCK_CLOEXEC | unix.SOCK_NONBLOCK
	fd, err := unix.Socket(unix.AF_NETLINK, kind, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil, err
	}
	return &Table{fd: fd}, nil
}

// refresh reads the listeners from /proc, unless it has just done so.
func (t *Table) refresh() error {
	if time.Since(t.read) < procReuse {
		return nil
	}

	listeners, err := readProc("self", listening, 0)
	if err == nil {
		t.listeners, t.read = listeners, time.Now()
	}
	return err
}

// hasListenerInProc is HasListener without netlink. It takes each IPv6 wildcard for dual-stack,
// because /proc does not show that.
func (t *Table) hasListenerInProc(addr netip.AddrPort) (bool, error) {
	if err := t.refresh(); err != nil {
		return false, err
	}

	want := addr.Addr().WithZone("").Unmap()
	return slices.ContainsFunc(t.listeners, func(s Socket) bool {
		ip := s.Addr.Addr()
		return s.Addr.Port() == addr.Port() && (ip == want || (ip.IsUnspecified() && (ip.Is6() || want.Is4())))
	}), nil
}

// HasListener reports whether some socket would accept a connection to addr.
//
// A request for a single socket makes the kernel do the lookup that it does for an incoming packet.
// That covers wildcard, dual-stack and SO_REUSEPORT listeners, and unlike a dump, its cost does not
// grow with the host's socket tables.
func (t *Table) HasListener(addr netip.AddrPort) (bool, error) {
	if t.fd < 0 {
		return t.hasListenerInProc(addr)
	}

	const noCookie = ^uint32(0)
	req := newRequest(unix.AF_INET6, addr.Port())
	req.cookie = [2]uint32{noCookie, noCookie}
	if addr.Addr().Is4() {
		req.family = unix.AF_INET
	}
	copy(req.local[:], addr.Addr().AsSlice())

	// The reply is queued before the write returns, so neither call blocks. Raw system calls do not
	// wake the runtime's monitor thread.
	var reply diagReply
	_, _, errno := unix.RawSyscall(unix.SYS_WRITE, uintptr(t.fd), uintptr(unsafe.Pointer(&req)), unsafe.Sizeof(req))
	if errno == 0 {
		_, _, errno = unix.RawSyscall(unix.SYS_READ, uintptr(t.fd), uintptr(unsafe.Pointer(&reply)), unsafe.Sizeof(reply))
	}
	if errno == 0 && reply.header.Type == unix.NLMSG_ERROR {
		errno = unix.Errno(-reply.errno)
	}
	if errno != 0 && errno != unix.ENOENT {
		return false, errno
	}
	return errno == 0, nil
}

// Close releases the table.
func (t *Table) Close() {
	if t.fd >= 0 {
		_ = unix.Close(t.fd)
	}
}

// dump returns the sockets whose states are in a bit set. Unless port is 0, it is their local port.
func dump(states uint32, port uint16) ([]Socket, error) {
	t, err := openNetlink()
	if err != nil {
		return nil, err
	}
	defer t.Close()

	var found []Socket
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		req := newRequest(family, port)
		req.header.Flags |= unix.NLM_F_DUMP
		req.states = states
		if _, err := unix.Write(t.fd, unsafe.Slice((*byte)(unsafe.Pointer(&req)), unsafe.Sizeof(req))); err != nil {
			return nil, err
		}
		if found, err = t.appendDump(found, family); err != nil {
			return nil, err
		}
	}
	return found, nil
}

// appendDump reads the replies to a dump request. Each read queues the next part, so none blocks.
func (t *Table) appendDump(found []Socket, family uint8) ([]Socket, error) {
	buffer := make([]byte, 8<<10) // the kernel's parts exceed this size only for a larger buffer
	for {
		n, err := unix.Read(t.fd, buffer)
		if err != nil {
			return nil, err
		}
		messages, err := syscall.ParseNetlinkMessage(buffer[:n])
		if err != nil {
			return nil, err
		}

		for _, m := range messages {
			if m.Header.Type == unix.NLMSG_DONE || m.Header.Type == unix.NLMSG_ERROR {
				if errno := -int32(binary.NativeEndian.Uint32(m.Data)); errno != 0 {
					return nil, unix.Errno(errno)
				}
				return found, nil
			}

			s := (*diagSocket)(unsafe.Pointer(&m.Data[0]))
			ip := netip.AddrFrom16(s.local).Unmap()
			if family == unix.AF_INET {
				ip = netip.AddrFrom4([4]byte(s.local[:4]))
			}
			found = append(found, Socket{netip.AddrPortFrom(ip, binary.BigEndian.Uint16(s.localPort[:])), s.inode})
		}
	}
}
