//go:build !linux

package socket

import (
	"net"
	"time"
)

// Silence always reports false on this system.
func Silence(net.Conn) (silence time.Duration, ok bool) { return 0, false }
