package server

import (
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/core/node"
)

// nodeClock reports what the node knows about the time. Its methods return zero until the node is
// set, because the replay of logins begins while the node is being opened.
type nodeClock struct{ node atomic.Pointer[node.Node] }

func (c *nodeClock) skew() time.Duration {
	if n := c.node.Load(); n != nil {
		return n.ClockSkew()
	}
	return 0
}

func (c *nodeClock) currentAt() time.Time {
	if n := c.node.Load(); n != nil {
		return n.CurrentAt()
	}
	return time.Time{}
}

func (c *nodeClock) latestStamp() time.Time {
	if n := c.node.Load(); n != nil {
		return time.Unix(0, n.View().MaxTime)
	}
	return time.Time{}
}

// ClockSkew returns how far the member's clock is ahead; see [node.Node.ClockSkew].
func (in *Insight) ClockSkew() time.Duration { return in.server.clock.skew() }
