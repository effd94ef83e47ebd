//go:build !linux

package dnsport

import (
	"context"
	"net"
)

// On other systems, the process that starts first keeps the address, and counts as another program.

func listen() net.Listener                                  { return nil }
func isMuster(context.Context) bool                         { return false }
func ask(context.Context, claim) (claim, bool)              { return claim{}, false }
func awaitHigher(context.Context, net.Listener, claim) bool { return false }
