//go:build !linux

package transport

import (
	"net"
	"time"
)

// setAckTimeout does nothing outside Linux. After a partition, a connection recovers at TCP's next
// retransmission, which can take about as long as the partition lasted.
func setAckTimeout(net.Conn, time.Duration) error { return nil }
