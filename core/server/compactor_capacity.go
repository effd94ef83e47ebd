package server

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/ops"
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

// storeCapacity returns how large a store fits in this member's memory and on its volume, or 0 if
// both are unknown.
func (s *Server) storeCapacity() int64 {
	return smallest([]int64{budget.StoreCapacity(s.cfg.memory.process), s.volumeCapacity()})
}

// VolumeCapacity returns how large a store fits on the member's volume, or 0 if that is unknown.
func (in *Insight) VolumeCapacity() int64 { return in.server.volumeCapacity() }

// volumeCapacity reads the volume's size each time, because that can change. Free space does not
// count, or another program that fills the volume would erase the cluster's history.
func (s *Server) volumeCapacity() int64 {
	volume := s.cfg.volumeSize()
	interval := node.LogInterval(s.cfg.memory.process)
	if ops.VolumeSize(filepath.Join(s.cfg.DataDir, datadir.Log)) != volume {
		interval = 0 // the log has a volume of its own
	}
	return budget.VolumeCapacity(volume, interval)
}

// volumeSize returns the size of the data directory's volume, or 0 if that is unknown.
func (c *Config) volumeSize() int64 { return ops.VolumeSize(c.DataDir) }

// answerCapacity tells another member how large a store this member can hold.
func (s *Server) answerCapacity(question []byte) []byte {
	if string(question) != capacityQuestion {
		return nil
	}
	return fmt.Appendf(nil, capacityAnswer, s.storeCapacity())
}

// capacities tracks how large a store each member can hold, because all hold the history that the
// leader keeps. Followers ask too, so that a new leader knows about a member that is down.
type capacities struct {
	node  Node
	own   func() int64
	known sync.Map // from a member's ID to its last answer

	wanted  chan struct{} // requests a round of queries
	askedAt int64         // the store's size in MiB at the last request; used only by list
}

func newCapacities(n Node, own func() int64) *capacities {
	return &capacities{node: n, own: own, wanted: make(chan struct{}, 1)}
}

// list returns the known capacities of the members in v. It has the members queried again if the
// store has changed its size or a member has not answered. A store that fits in any member needs none.
func (c *capacities) list(v *machine.View) []int64 {
	if v.Used <= budget.MinStoreCapacity {
		return nil
	}

	list, stale := []int64{c.own()}, v.Used>>20 != c.askedAt
	for _, m := range v.Members {
		if answer, answered := c.known.Load(m.ID); answered {
			list = append(list, answer.(int64))
		} else if m.ID != c.node.ID() {
			stale = true
		}
	}

	if stale {
		c.askedAt = v.Used >> 20
		chanutil.Signal(c.wanted)
	}
	return list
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

// query records a member's capacity. A member that is starting gives none.
func (c *capacities) query(ctx context.Context, member uint64) {
	ctx, cancel := context.WithTimeout(ctx, capacityInterval)
	defer cancel()

	var capacity int64
	answer, _ := c.node.Query(ctx, member, []byte(capacityQuestion))
	if _, err := fmt.Sscanf(string(answer), capacityAnswer, &capacity); err == nil {
		c.known.Store(member, capacity)
	}
}
