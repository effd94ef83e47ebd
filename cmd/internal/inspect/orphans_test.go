package inspect

import (
	"fmt"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func TestQueueCountsAgreeWithStats(t *testing.T) {
	slot.Parallel(t)
	m, ctx := startMember(t), t.Context()
	c := must.Get(sdk.Open(ctx, sdk.Config{Endpoints: []string{m.url}}))
	defer c.Close()
	for _, key := range []string{"marks/time/1", "marks/work/3-max2", "marks/work/5-max2", "present/work/5-max2"} {
		m.put("q/"+key, "")
	}
	for i, place := range []string{
		"time/1/",           // delayed
		"time/10/",          // delayed, but now due
		"work/1/",           // expired; the limit on attempts is unknown
		"work/2-max0/",      // expired, with no limit on attempts
		"work/2-max2/",      // expired on its last attempt
		"work/2-max2/+?s+",  // offered to a consumer that is gone
		"work/3-max2/",      // claimed
		"work/3-max2/+?s+",  // offered to a consumer that has no presence key
		"work/5-max2/+?s+",  // offered to a consumer that has a presence key
		"work/6-max100/+s+", // expired, with attempts left
	} {
		id := fmt.Sprintf("7f-%013x-%012x", 1, i)
		m.put("q/items/"+id, "")
		m.put("q/held/"+place+id, `1 11 0 "" v`)
	}
	s, e := must.Get(queue.New(c, "q").Stats(ctx)), get[queueList](m, "queues").Queues[0]
	expect(t, "6 2 1 1", s.Ready, s.Working, s.Delayed, s.Dead)
	expect(t, "6 2 1 1", e.Ready, e.Claimed, e.Delayed, e.Dead)
	expect(t, "2", len(e.Holders))
}
