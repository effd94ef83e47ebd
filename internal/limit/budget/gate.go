package budget

import (
	"container/list"
	"context"
	"runtime"
	"sync"
	"time"
)

// Gate bounds how many large responses of one kind are built at once. It serves accounts in
// round-robin order.
//
// The number of slots is the number of processors minus one, which leaves a processor for small
// requests. If all slots are taken, an account that holds none gets an extra slot, so it does not
// wait for another account's long-running work.
type Gate struct {
	budget  *Budget
	slots   int
	running int // guarded by budget.mu
}

// extraSlots is the most slots that a gate grants beyond its limit. Only an account that holds no
// slot gets one of them.
const extraSlots = 3

// NewGate returns a gate that admits callers only while b has free memory for them. A caller that
// holds a slot may enter another gate, but must not enter the same gate again.
func (b *Budget) NewGate() *Gate {
	if b == nil {
		return nil
	}
	return &Gate{budget: b, slots: max(1, runtime.GOMAXPROCS(0)-1)}
}

// Enter waits for a slot and for free memory in the budget. It fails with ErrExhausted or the error
// of ctx. The returned function, leave, releases the slot and may be called more than once.
//
// The caller must not hold the slot while it waits for a client or an event. It must first charge
// the memory that it has allocated, and then call leave.
func (g *Gate) Enter(ctx context.Context, account string) (leave func(), err error) {
	if g == nil {
		return func() {}, nil
	}
	b := g.budget
	q, err := b.wait(ctx, account, g, nil)
	if err != nil {
		return nil, err
	}
	return sync.OnceFunc(func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		g.running--
		q.running--
		b.removeIfIdle(q)
		b.dispatch()
	}), nil
}

// queue holds the callers of one account that wait at one gate. If gate is nil, they wait only for
// memory.
type queue struct {
	account *account
	gate    *Gate
	waiters list.List
	running int
	served  uint64 // sequence number of the last grant
}

type waiter struct {
	since   time.Time
	take    func()
	granted chan struct{}
}

func (q *queue) first() *waiter { return q.waiters.Front().Value.(*waiter) }

func (b *Budget) admits(q *queue) bool {
	g := q.gate
	if (g == nil || g != b.converting) && !b.hasRoom(q.account) {
		return false
	}
	return g == nil || g.running < g.slots || q.running == 0 && g.running < g.slots+extraSlots
}

// grant admits one waiter of q. It takes a slot of q's gate, if q has a gate, and then calls the
// function take.
func (b *Budget) grant(q *queue, take func()) {
	b.grants++
	q.served = b.grants
	if q.gate != nil {
		q.gate.running++
		q.running++
	}
	if take != nil {
		take()
	}
	b.removeIfIdle(q)
}

func (b *Budget) removeIfIdle(q *queue) {
	if q.waiters.Len() > 0 {
		return
	}
	delete(b.waiting, q)
	if q.running == 0 {
		delete(q.account.queues, q.gate)
		b.forgetIfIdle(q.account)
	}
}

// wait blocks until the caller has been granted its slot or its bytes.
func (b *Budget) wait(ctx context.Context, name string, g *Gate, take func()) (*queue, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	a := b.account(name)
	q := a.queues[g]
	if q == nil {
		q = &queue{account: a, gate: g}
		a.queues[g] = q
	}
	if q.waiters.Len() == 0 && b.admits(q) {
		b.grant(q, take)
		return q, nil
	}
	w := &waiter{since: time.Now(), take: take, granted: make(chan struct{})}
	element := q.waiters.PushBack(w)
	b.waiting[q] = struct{}{}
	b.scheduleSweep()

	for again := true; again; again = ctx.Err() == nil && b.isAdvancing(q) {
		b.mu.Unlock()
		select {
		case <-w.granted:
		case <-time.After(MaxWait):
		case <-ctx.Done():
		}
		b.mu.Lock()

		select {
		case <-w.granted:
			return q, nil
		default:
		}
	}
	q.waiters.Remove(element)
	b.removeIfIdle(q)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	b.refused++
	return nil, ErrExhausted
}

// refuseIfQueued reports whether at least n callers of an account are waiting for bytes, and counts
// a refusal if so.
func (b *Budget) refuseIfQueued(name string, n int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	a := b.accounts[name]
	if a == nil || a.queues[nil] == nil || a.queues[nil].waiters.Len() < n {
		return false
	}
	b.refused++
	return true
}

// isAdvancing reports whether the waiters in q can expect to get memory soon. That is the case if
// their account has recently completed a transfer. For a short queue, it is enough that any waiter
// was recently admitted, or that any client is reading.
func (b *Budget) isAdvancing(q *queue) bool {
	if time.Since(q.account.completed) < slowGrace {
		return true
	}
	return q.waiters.Len() <= fewClients && b.anyProgress()
}

func (b *Budget) anyProgress() bool {
	if time.Since(b.admitted) < slowGrace {
		return true
	}
	for _, a := range b.accounts {
		for h := range a.holds {
			if since := h.since.Load(); since != nil && time.Since(*since) < slowGrace {
				return true
			}
		}
	}
	return false
}

// dispatch admits waiters. It prefers the queue that holds the fewest slots, and then the one that
// was served least recently.
func (b *Budget) dispatch() {
	for len(b.waiting) > 0 {
		var next *queue
		for q := range b.waiting {
			if b.admits(q) && (next == nil || q.running < next.running || q.running == next.running && q.served < next.served) {
				next = q
			}
		}
		if next == nil {
			return
		}
		w := next.first()
		next.waiters.Remove(next.waiters.Front())
		b.grant(next, w.take)
		b.admitted = time.Now()
		close(w.granted)
	}
}
