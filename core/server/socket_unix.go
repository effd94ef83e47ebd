//go:build unix

package server

import (
	"errors"
	"syscall"

	"golang.org/x/sys/unix"
)

// socketOptions returns a control function that sets the requested socket options, or nil if there
// are none.
func (c *Config) socketOptions() func(network, address string, raw syscall.RawConn) error {
	if !c.SocketReusePort && !c.SocketReuseAddress {
		return nil
	}
	return func(_, _ string, raw syscall.RawConn) error {
		var err error
		failed := raw.Control(func(fd uintptr) {
			if c.SocketReusePort {
				err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
			}
			if c.SocketReuseAddress {
				err = errors.Join(err, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1))
			}
		})
		return errors.Join(failed, err)
	}
}
