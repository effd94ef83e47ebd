package replica

import "testing"

// tickWithSlowDisks advances a cluster by one tick. syncTicks holds how long each member needs for its
// pending writes, and waited how long they have been pending.
func (c *cluster) tickWithSlowDisks(syncTicks, waited map[uint64]int) {
	for _, id := range c.ids() {
		n := c.nodes[id]
		n.Tick()
		n.collect()
		if len(n.appends) > 0 {
			waited[id]++
		}
		if waited[id] > syncTicks[id] {
			waited[id] = 0
			n.work()
		}

		for _, m := range n.out {
			if to := c.nodes[m.GetTo()]; to != nil {
				to.Step(m)
				to.collect()
			}
		}
		n.out = nil
	}
}

func TestElectionsOutlastSlowSyncs(t *testing.T) {
	for name, syncTicks := range map[string]map[uint64]int{
		"both disks are slow":      {1: 30, 2: 30},
		"the voter's disk is slow": {1: 0, 2: 30},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 1, 2, 3)
			// Member 2 misses an entry, so that only member 1 can win.
			behind := c.nodes[2]
			delete(c.nodes, 2)
			c.elect(3)
			c.nodes[2] = behind
			delete(c.nodes, 3)

			waited := map[uint64]int{}
			for ticks := 0; !c.nodes[1].IsLeader(); ticks++ {
				if ticks == 300 {
					t.Fatal("there is no leader after 30 election timeouts")
				}
				c.tickWithSlowDisks(syncTicks, waited)
			}
		})
	}
}
