package server

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/limit/budget"
)

const (
	capacityQuestion = "store-capacity/1"
	capacityAnswer   = "store-capacity %d"
	// capacityInterval is the time between two rounds of queries. Each query needs a new connection.
	capacityInterval = 5 * time.Second
)

// answerCapacity tells another member how large a store fits in this member's memory.
func (s *Server) answerCapacity(question []byte) []byte {
	if string(question) != capacityQuestion {
		return nil
	}
	return fmt.Appendf(nil, capacityAnswer, budget.StoreCapacity(s.cfg.memory.process))
}

// capacities tracks how large a store each member can hold, because all hold the history that the
// leader keeps. Followers ask too, so that a new leader knows about a member that is down.
type capacities struct {
	node  Node
	own   int64
	known sync.Map // from a member's ID to its last answer

	wanted  chan struct{} // requests a round of queries
	askedAt int64         // the store's size in MiB at the last request; used only by smallest
}

func newCapacities(n Node, own int64) *capacities {
	return &capacities{node: n, own: own, wanted: make(chan struct{}, 1)}
}

// smallest returns the lowest known capacity among the members in v, or 0. It has the members queried
// again if the store is large enough to matter, and has changed its size or a member has not answered.
func (c *capacities) smallest(v *machine.View) int64 {
	smallest, stale := c.own, v.Used>>20 != c.askedAt
	for _, m := range v.Members {
		answer, answered := c.known.Load(m.ID)
		if n, _ := answer.(int64); n > 0 {
			smallest = min(cmp.Or(smallest, n), n)
		}
		stale = stale || (!answered && m.ID != c.node.ID())
	}

	if stale && v.Used > budget.MinStoreCapacity {
		c.askedAt = v.Used >> 20
		chanutil.Signal(c.wanted)
	}
	return smallest
}

// run queries the other members on request.
func (c *capacities) run(ctx context.Context) {
	for ok := true; ok; ok = retry.Sleep(ctx, capacityInterval) {
		select {
		case <-c.wanted:
		case <-ctx.Done():
			return
		}

		var queries sync.WaitGroup
		for _, m := range c.node.View().Members {
			if m.ID != c.node.ID() {
				queries.Go(func() { c.query(ctx, m.ID) })
			}
		}
		queries.Wait()
	}
}

// query records a member's capacity. A member that is starting, or runs 0.6.0 or earlier, gives none.
func (c *capacities) query(ctx context.Context, member uint64) {
	ctx, cancel := context.WithTimeout(ctx, capacityInterval)
	defer cancel()

	var capacity int64
	answer, _ := c.node.Query(ctx, member, []byte(capacityQuestion))
	if _, err := fmt.Sscanf(string(answer), capacityAnswer, &capacity); err == nil {
		c.known.Store(member, capacity)
	}
}
