//go:build !linux || race

package socket

import "net"

// Direct returns c unchanged. The race detector relies on package net's calls to order a read after
// a write.
func Direct(c net.Conn) net.Conn { return c }
