//go:build !linux

package dnsport

import (
	"context"
	"net"
)

// On other systems, the process that starts first keeps the address, and counts as another program.

func listen() net.Listener                                 { return nil }
func isMuster(context.Context) bool                        { return false }
func ask(context.Context, byte) (byte, bool)               { return 0, false }
func awaitHigher(context.Context, net.Listener, byte) bool { return false }
