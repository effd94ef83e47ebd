package budget

import (
	"container/list"
	"context"
	"runtime"
	"sync"
	"time"
)

// Gate bounds how many large answers of one kind are built at once. Accounts take turns.
//
// A gate has a turn for each processor but one, which is left to small requests. An account without
// a turn gets one beyond that, so it does not wait for another account's long work.
type Gate struct {
	budget  *Budget
	turns   int
	running int // guarded by budget.mu
}

// extraTurns bounds the turns that a gate grants beyond its own to accounts that have none.
const extraTurns = 3

// NewGate returns a gate that admits callers only while b has room for them. Work that holds a turn
// may enter another gate, but not the same one.
func (b *Budget) NewGate() *Gate {
	if b == nil {
		return nil
	}
	return &Gate{budget: b, turns: max(1, runtime.GOMAXPROCS(0)-1)}
}

// Enter waits for a turn and for room in the budget. It returns ErrExhausted or the error of ctx.
// The caller must charge what it has built and call leave before it waits for a client or an event.
// Leave may be called more than once.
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
		b.tidy(q)
		b.dispatch()
	}), nil
}

// queue holds the callers of one account that wait at one gate, or for bytes if gate is nil.
type queue struct {
	account *account
	gate    *Gate
	waiters list.List
	running int
	served  uint64 // the number of the last grant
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
	return g == nil || g.running < g.turns || q.running == 0 && g.running < g.turns+extraTurns
}

// grant gives q a turn at its gate, if it has one, and calls take.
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
	b.tidy(q)
}

func (b *Budget) tidy(q *queue) {
	if q.waiters.Len() > 0 {
		return
	}
	delete(b.waiting, q)
	if q.running == 0 {
		delete(q.account.queues, q.gate)
		b.forgetIfIdle(q.account)
	}
}

// wait returns once the caller has been granted its turn or its bytes.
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
	place := q.waiters.PushBack(w)
	b.waiting[q] = struct{}{}
	b.scheduleSweep()

	for again := true; again; again = ctx.Err() == nil && b.advancing(q) {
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
	q.waiters.Remove(place)
	b.tidy(q)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	b.refused++
	return nil, ErrExhausted
}

// refuseIfQueued counts a refusal and reports true if n callers of an account wait for bytes.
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

// advancing reports whether the waiters of q can expect room: their account has completed a transfer
// lately. For a short queue it is enough that any waiter was admitted, or that any client is reading.
func (b *Budget) advancing(q *queue) bool {
	if time.Since(q.account.completed) < slowGrace {
		return true
	}
	return q.waiters.Len() <= fewClients && b.progressing()
}

func (b *Budget) progressing() bool {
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

// dispatch admits waiters: first the queue with the fewest turns, then the one served longest ago.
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
