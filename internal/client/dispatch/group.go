package dispatch

import (
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/sdk"
)

const (
	// holdTime is how long a Wait request is kept in memory, in case a put arrives, before its
	// waiter key is written.
	holdTime = 50 * time.Millisecond
	// While puts arrive, the ready items and waiter keys are counted every countInterval. A count
	// stays valid for countTime.
	countInterval = 5 * time.Millisecond
	countTime     = 50 * time.Millisecond
	// While waiter keys exist, one of every shareEvery items is written to ready/ instead of being
	// handed directly to a Wait request. Without this, consumers that have no stream to this member
	// would get no work.
	shareEvery = 32
	// overlapTime is the longest that a transaction waits for the previous one to finish. A full
	// transaction does not wait at all. With a slow disk or network, this saves requests from
	// waiting for the whole round trip of the previous transaction.
	overlapTime = 3 * time.Millisecond
	maxRunning  = 16
)

// group turns the requests of one caller for one queue into transactions.
type group struct {
	store   *sdk.Client
	prefix  string
	streams int // guarded by server.mu
	wake    chan struct{}
	stop    chan struct{}

	mu     sync.Mutex
	writes []*call // puts and acks, oldest first
	waits  []*call // Wait requests, oldest first

	// Only the run goroutine uses the fields below.
	counts    counts
	requested time.Time // when counts were last requested
	paired    int       // items handed to Wait requests since the last put to ready/
}

// counts holds the number of keys under ready/ and under waiting/ at one revision.
type counts struct {
	ready, waiters, rev int64
	received            time.Time
}

func newGroup(store *sdk.Client, prefix string) *group {
	return &group{store: store, prefix: prefix, wake: make(chan struct{}, 1), stop: make(chan struct{})}
}

func (g *group) add(c *call) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if c.Kind == Wait {
		g.waits = append(g.waits, c)
	} else {
		g.writes = append(g.writes, c)
	}
	chanutil.Signal(g.wake)
}

// run starts transactions until the group is stopped.
func (g *group) run() {
	defer g.declineAll()
	finished := make(chan counts, maxRunning)
	timer := time.NewTimer(0)
	defer timer.Stop()
	var started time.Time
	batches := make(chan *batch, maxRunning)
	defer close(batches)
	for running, committers := 0, 0; ; {
		select {
		case <-g.stop:
			return
		case c := <-finished:
			running--
			if c.rev >= g.counts.rev && !c.received.IsZero() {
				g.counts = c
			}
		case <-g.wake:
		case <-timer.C:
		}
		for running < maxRunning {
			if running == 0 {
				runtime.Gosched() // yield, so that other streams can add their requests first
			}
			now := time.Now()
			if early := overlapTime - now.Sub(started); running > 0 && early > 0 && !g.full() {
				timer.Reset(early)
				break
			}
			b, due := g.plan(now)
			if len(b.calls) == 0 {
				if due > 0 {
					timer.Reset(due)
				}
				break
			}
			running, started = running+1, now
			batches <- b
			if committers < running {
				committers++
				go g.commitAll(batches, finished)
			}
		}
	}
}

// commitAll commits batches until the channel is closed. The goroutine is reused, because a new
// goroutine for each batch would have to grow its stack each time.
func (g *group) commitAll(batches <-chan *batch, finished chan<- counts) {
	for b := range batches {
		finished <- b.commit(g.store)
	}
}

func (g *group) full() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.writes) >= batchLen
}

// plan dequeues the calls for the next transaction and returns them as a batch. If Wait requests
// remain queued, it also returns the time left until a waiter key must be written for the oldest
// one.
func (g *group) plan(now time.Time) (b *batch, due time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.writes, g.waits = slices.DeleteFunc(g.writes, declineIfUnreachable), slices.DeleteFunc(g.waits, declineIfUnreachable)
	// A new item may go straight to a consumer, without passing through ready/, only if it
	// overtakes no other item. That is so if there are enough waiter keys for all the items in
	// ready/.
	bypass := now.Sub(g.counts.received) < countTime && g.counts.ready <= g.counts.waiters
	b = &batch{prefix: g.prefix}
	n := 0
	for ; n < len(g.waits) && len(b.calls) < batchLen/2; n++ {
		if due = holdTime - now.Sub(g.waits[n].arrived); bypass && due > 0 {
			break
		}
		b.addWaiter(g.waits[n])
	}
	g.waits = slices.Delete(g.waits, 0, n)
	for n = 0; n < len(g.writes) && len(b.calls) < batchLen; n++ {
		c := g.writes[n]
		if c.Kind == Ack {
			b.ack(c)
			continue
		}
		if now.Sub(g.requested) >= countInterval {
			b.count, g.requested = true, now
		}
		if !bypass || len(g.waits) == 0 || g.paired >= shareEvery && g.counts.waiters > g.counts.ready {
			b.put(c)
			g.paired = 0
			continue
		}
		// Pick the newest Wait request. It probably arrived together with an Ack request that is in
		// this batch. If so, the replies to both can share one message.
		last := len(g.waits) - 1
		b.pair(c, g.waits[last])
		g.waits = slices.Delete(g.waits, last, last+1)
		g.paired++
	}
	g.writes = slices.Delete(g.writes, 0, n)
	return b, due
}

// declineIfUnreachable declines c if its client would not receive a reply, and reports whether it
// did.
func declineIfUnreachable(c *call) bool {
	unreachable := c.peer.unreachable()
	if unreachable {
		c.answer(declined, Result{})
	}
	return unreachable
}

func (g *group) declineAll() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range slices.Concat(g.writes, g.waits) {
		c.answer(declined, Result{})
	}
}
