package v3rpc

import (
	"context"
	"sync"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// A fast network completes a quorum read for nearly every renewal, and a fast disk a log entry for
// nearly every write. A fleet's requests are therefore gathered into batches, which also share the
// packets between members. Other clients never wait for a batch.

const (
	// gatherTime is the shortest time between two batches.
	gatherTime = 100 * time.Millisecond
	// calmWrites is the number of agents' writes a second up to which a member gathers none.
	calmWrites = 20
)

// A gatherer lets callers proceed in batches. Its zero value is ready.
type gatherer struct {
	mu   sync.Mutex    // guards the fields below
	last time.Time     // when the last batch proceeded
	next chan struct{} // closed when the waiting batch may proceed; nil if there is none

	// The numbers of callers since counted, and in the second before.
	callers, before int
	counted         time.Time
}

// wait returns at once unless another batch has just proceeded, and there are more than calm callers
// a second.
func (g *gatherer) wait(calm int) {
	g.mu.Lock()
	now := time.Now()
	if age := now.Sub(g.counted); age >= 2*time.Second {
		g.before, g.callers, g.counted = 0, 0, now
	} else if age >= time.Second {
		g.before, g.callers, g.counted = g.callers, 0, now
	}
	g.callers++
	if g.next == nil {
		left := gatherTime - now.Sub(g.last)
		if left <= 0 || max(g.callers, g.before) <= calm {
			g.last = now
			g.mu.Unlock()
			return
		}
		g.next = make(chan struct{})
		time.AfterFunc(left, g.release)
	}
	next := g.next
	g.mu.Unlock()
	<-next
}

func (g *gatherer) release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.next)
	g.last, g.next = time.Now(), nil
}

// gatherWrite waits for the next batch if the caller is an enrolled agent.
func (k *kvServer) gatherWrite(ctx context.Context) {
	if kind, _, ok := enroll.ParseUser(access.From(ctx).User); ok && kind == enroll.Agent {
		k.gatherer.wait(calmWrites)
	}
}
