//go:build !linux

package socket

import "net"

// PeerClosed always reports false on this system.
func PeerClosed(net.Conn) bool { return false }
