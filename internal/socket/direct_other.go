//go:build !linux || race

package socket

import "net"

// Direct returns the connection as it is. The race detector needs package net's calls to know that a read follows a write.
func Direct(c net.Conn) net.Conn { return c }
