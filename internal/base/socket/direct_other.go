//go:build !linux || race

package socket

import "net"

// Direct returns c unchanged. This variant is also used with the race detector. The detector can
// see that a read happens after a write only if both go through the system calls of package net.
func Direct(c net.Conn) net.Conn { return c }
