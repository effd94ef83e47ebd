//go:build !unix

package server

import (
	"errors"
	"syscall"
)

// socketOptions returns a control function that fails if a socket option is requested, because this
// system supports none.
func (c *Config) socketOptions() func(network, address string, raw syscall.RawConn) error {
	if !c.SocketReusePort && !c.SocketReuseAddress {
		return nil
	}
	return func(string, string, syscall.RawConn) error {
		return errors.New("--socket-reuse-port and --socket-reuse-address are not supported on this system")
	}
}
