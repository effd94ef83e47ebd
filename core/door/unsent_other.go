//go:build !linux

package door

import "net"

// LimitUnsent does nothing outside Linux.
func LimitUnsent(net.Conn) {}
