package probe

import (
	"encoding/binary"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A socketTable queries the kernel's TCP sockets through sock_diag(7), which needs no privileges.
// It is not safe for concurrent use.
type socketTable struct{ fd int }

// A diagRequest is a netlink header followed by the kernel's struct inet_diag_req_v2.
type diagRequest struct {
	header                unix.NlMsghdr
	family, protocol      uint8
	_                     [6]byte // extensions, padding and states
	localPort, remotePort [2]byte
	local, remote         [16]byte
	_                     uint32 // interface
	cookie                [2]uint32
}

// A diagReply is the beginning of a reply. The kernel discards the rest.
type diagReply struct {
	header unix.NlMsghdr
	errno  int32 // negated; valid if the type is NLMSG_ERROR
}

func openSocketTable() (*socketTable, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil, err
	}
	return &socketTable{fd}, nil
}

// hasListener reports whether some socket would accept a connection to addr.
//
// A request for a single socket makes the kernel do the lookup that it does for an incoming packet.
// That covers wildcard, dual-stack and SO_REUSEPORT listeners, and unlike a dump, its cost does not
// grow with the host's socket tables.
func (t *socketTable) hasListener(addr netip.AddrPort) (bool, error) {
	const noCookie = ^uint32(0)
	req := diagRequest{family: unix.AF_INET6, protocol: unix.IPPROTO_TCP, cookie: [2]uint32{noCookie, noCookie}}
	req.header = unix.NlMsghdr{Len: uint32(unsafe.Sizeof(req)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST}
	if addr.Addr().Is4() {
		req.family = unix.AF_INET
	}
	copy(req.local[:], addr.Addr().AsSlice())
	binary.BigEndian.PutUint16(req.localPort[:], addr.Port())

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

func (t *socketTable) close() { _ = unix.Close(t.fd) }
