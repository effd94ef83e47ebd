//go:build !linux

package unixuser

import (
	"errors"
	"net"
)

// Supported reports whether this system can tell a connection's user.
const Supported = false

func peerID(net.Conn) (uint32, error) { return 0, errors.ErrUnsupported }
