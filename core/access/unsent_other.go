//go:build !linux

package access

import "net"

// LimitUnsent does nothing outside Linux.
func LimitUnsent(net.Conn) {}
