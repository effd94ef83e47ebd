package long

import (
	"fmt"
	"math"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
)

// The members have half of smallMemory here, so that less data outgrows them.
func TestSmallMembersThatCannotStartAreBroughtBackByTheRunbook(t *testing.T) {
	if !*ageing {
		t.Skip("run it with make ageing")
	}
	const memory = smallMemory / 2
	quota := budget.StoreCapacity(memory)

	_, runbook, _ := strings.Cut(string(harness.Read(t, "../../../../docs/operate/sizing.md")),
		"## Members that run out")
	blocks := regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(runbook, 2)
	compact := blocks[0][1]
	settings := strings.Replace(blocks[1][1], fmt.Sprint(budget.StoreCapacity(smallMemory)), fmt.Sprint(quota), 1)

	withSmallCluster(t, harness.Muster, func(c *smallCluster) {
		c.liftLimits()
		c.writeLargeValues("/needed/", 100, 4<<20)
		digest := digestPrefix(t, c.client, "/needed/")
		c.writeLargeValues("/unneeded/", math.MaxInt64, memory)
		for _, m := range c.Members() {
			m.Kill()
		}
		for _, m := range c.Members() {
			c.setMemory(m, memory)
			c.requireKillAtStart(m)
		}

		c.runPhase("twice the memory", func() {
			c.restartAll(func(m *cluster.Host) { c.setMemory(m, 2*memory) })
			c.Ctl("del", "/unneeded/", "--prefix")
			c.Host("laptop").Run(compact)
		})
		c.runPhase("the former memory", func() {
			for _, m := range c.Members() {
				m.Configure(strings.Fields(settings)...)
				m.Stop()
				c.setMemory(m, memory)
				m.Start()
			}
			c.await("the quota is set", func() bool { return c.catchUp(c.Host("m1")).DBSizeQuota == quota })

			c.writeLargeValues("/afterwards/", 100, 2*quota)
			c.restartAll((*cluster.Host).Kill)
			c.requireDigest("/needed/", digest)
			c.AwaitService()
		})
	})
}

func (c *smallCluster) setMemory(m *cluster.Host, bytes int) {
	if err := c.memories[m.Name].LimitMemory(bytes); err != nil {
		c.t.Fatal(err)
	}
}

// requireKillAtStart starts a member whose data does not fit. It must warn before it is killed.
func (c *smallCluster) requireKillAtStart(m *cluster.Host) {
	m.Launch()
	harness.Eventually(c.t, m.Name+" is killed", func() bool { return !m.Running() && c.wasKilled(m) })
	c.expectedKills[m.Name] = harness.Must[int64](c.t)(c.memories[m.Name].CountOOMKills())

	if !strings.Contains(m.Log(), "may not fit in this member's memory") {
		c.t.Errorf("%s gave no warning", m.Name)
	}
}
