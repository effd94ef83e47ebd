//go:build !linux || race

package socket

import "net"

// Direct returns c unchanged. This variant is also used with the race detector, which needs the
// system calls of package net to see that a read happens after a write.
func Direct(c net.Conn) net.Conn { return c }
