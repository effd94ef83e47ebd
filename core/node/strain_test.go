package node

import (
	"testing"
	"time"
)

func TestOnlyAFollowerWhoseDiskFallsBehindIsStuck(t *testing.T) {
	for name, x := range map[string]struct {
		fault func(*trio)
		stuck bool
	}{
		"its disk hangs":             {func(c *trio) { c.hung = map[uint64]bool{2: true} }, true},
		"all disks hang":             {func(c *trio) { c.hung = map[uint64]bool{1: true, 2: true, 3: true} }, false},
		"it applies a large command": {func(c *trio) { c.slow = 2 }, false},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTrio(t)
			c.tick()
			x.fault(c)
			c.put(1, putBody(t, "k"))
			c.settle()
			follower := c.steps[2]
			follower.Read(c.nextID(), c.now+time.Second)
			for end := c.now + (stuckTimeouts+1)*follower.cfg.ElectionTimeout; c.now < end; {
				c.tick()
			}
			if got := follower.strain.stuck.Load(); got != x.stuck {
				t.Errorf("stuck is %t", got)
			}

			c.wake()
			c.tick()
			if follower.strain.stuck.Load() {
				t.Error("the member is still stuck after its disk has recovered")
			}
		})
	}
}
