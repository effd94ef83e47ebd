package unixuser

import (
	"errors"
	"net"
	"syscall"
)

// Supported reports whether this system can tell a connection's user.
const Supported = true

// peerID returns the effective user of the process that has opened c.
func peerID(c net.Conn) (uint32, error) {
	raw, err := c.(syscall.Conn).SyscallConn()
	if err != nil {
		return 0, err
	}

	var peer *syscall.Ucred
	failed := raw.Control(func(fd uintptr) {
		peer, err = syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
	})
	if err = errors.Join(failed, err); err != nil {
		return 0, err
	}
	return peer.Uid, nil
}
