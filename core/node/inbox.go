package node

import (
	"bytes"
	"sync"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/internal/base/chanutil"
)

// inbox holds the loop's input and the table of waiting callers. Each request takes the lock only
// once, briefly. The loop and the apply goroutine handle many requests each time they take the
// lock.
type inbox struct {
	mu      sync.Mutex
	wake    chan struct{} // capacity 1; signals new input
	batches []*Batch
	open    *Batch // the last batch, or nil if that batch accepts no more commands
	events  []event

	waiters    map[uint64]*waiter
	pool       sync.Pool // *waiter
	maxPending int       // see Config.MaxPending
	closed     error

	read *barrier // read barrier that callers may still join

	scratch []byte // reusable buffer for the open batch; see seal
	nextID  uint64
}

// An event is any input to the loop other than a client command. Exactly one pointer field is set.
type event struct {
	message  *Message // from a peer
	from     uint64
	appended *replica.AppendTask
	applied  *ApplyDone
	call     func(*Stepper)
}

// A waiter is a caller waiting for the result of one request.
type waiter struct {
	ch       chan struct{} // receives one value per use; never closed
	result   machine.Result
	lease    leaseReply
	deadline time.Duration
}

// A barrier is a batch of linearizable reads that complete together.
type barrier struct {
	done  chan struct{}
	err   error
	began int64 // Unix nanoseconds

	position raftPosition // when it began
}

const maxBatchBytes = 1 << 20 // size at which a new batch is started

func newInbox(firstID uint64, maxPending int) *inbox {
	return &inbox{
		wake: make(chan struct{}, 1), waiters: map[uint64]*waiter{}, maxPending: maxPending, nextID: firstID,
		pool: sync.Pool{New: func() any { return &waiter{ch: make(chan struct{}, 1)} }},
	}
}

func (b *inbox) signal() { chanutil.Signal(b.wake) }

// enqueue adds an admitted command to the open batch and registers its waiter.
func (b *inbox) enqueue(c *machine.Command, w *waiter) (uint64, error) {
	b.mu.Lock()
	if b.closed != nil {
		b.mu.Unlock()
		return 0, b.closed
	}
	id := b.nextID
	b.nextID++
	c.ID = id
	b.waiters[id] = w
	if b.open == nil || (len(b.open.Data)+len(c.Body) > maxBatchBytes && len(b.open.IDs) > 0) {
		b.seal()
		b.open = &Batch{Data: machine.AppendEntryHeader(b.scratch[:0]), deadline: w.deadline}
		b.batches = append(b.batches, b.open)
	}
	b.open.Add(c)
	b.mu.Unlock()
	b.signal()
	return id, nil
}

// seal closes the open batch, if there is one. It copies the batch's data out of the scratch
// buffer, so that each batch is allocated once, at its final size.
func (b *inbox) seal() {
	if b.open == nil {
		return
	}
	// If one large command has filled the batch, the batch keeps the scratch buffer as its own
	// data. This avoids copying the command again.
	b.scratch = nil
	if len(b.open.Data) < maxBatchBytes || len(b.open.IDs) > 1 {
		b.scratch, b.open.Data = b.open.Data, bytes.Clone(b.open.Data)
	}
	b.open = nil
}

// id allocates an ID for a waiter or a read.
func (b *inbox) id() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	id := b.nextID
	b.nextID++
	return id
}

// register adds a waiter for a request other than a command, such as a lease renewal. It allows
// 3*maxPending waiters in all. Commands use at most 2*maxPending, so there is always capacity left
// for other requests.
func (b *inbox) register(w *waiter) (uint64, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed != nil {
		return 0, b.closed
	}
	if len(b.waiters) >= 3*b.maxPending {
		return 0, ErrTooManyRequests
	}
	id := b.nextID
	b.nextID++
	b.waiters[id] = w
	return id, nil
}

// forget removes the waiter of a canceled call. It returns false if the result is already being
// delivered, in which case the caller must receive the result.
func (b *inbox) forget(id uint64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	_, ok := b.waiters[id]
	delete(b.waiters, id)
	return ok
}

// waits reports whether the caller with the given ID still waits.
func (b *inbox) waits(id uint64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.waiters[id] != nil
}

// post queues an event for the loop.
func (b *inbox) post(e event) {
	b.mu.Lock()
	if b.closed == nil {
		b.events = append(b.events, e)
	}
	b.mu.Unlock()
	b.signal()
}

// take returns the pending batches and events. If the disk is busy, it returns only the events, so
// that more commands accumulate in the batches.
func (b *inbox) take(busy bool, events []event) ([]*Batch, []event) {
	b.mu.Lock()
	defer b.mu.Unlock()
	ev := b.events
	b.events = events[:0]
	if busy {
		return nil, ev
	}
	b.seal()
	batches := b.batches
	b.batches = nil
	return batches, ev
}

// applied queues a finished apply task for the loop and wakes the task's waiters. Both happen in
// one critical section, because the loop must learn of a granted lease before the client can renew
// it.
//
// It clears results. The applier reuses that slice, where a large reply would otherwise stay in
// memory, outside the budget, until another task has as many results.
func (b *inbox) applied(done *ApplyDone, results []machine.Result) {
	defer clear(results)
	defer b.signal()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed == nil {
		b.events = append(b.events, event{applied: done})
	}
	for i := range results {
		w, ok := b.waiters[results[i].ID]
		if !ok {
			continue
		}
		delete(b.waiters, results[i].ID)
		w.result = results[i]
		w.ch <- struct{}{}
	}
}

// finish wakes the waiters whose requests the stepper has completed.
func (b *inbox) finish(done []Completion) {
	if len(done) == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, c := range done {
		w, ok := b.waiters[c.ID]
		if !ok {
			continue
		}
		delete(b.waiters, c.ID)
		w.result = machine.Result{ID: c.ID, Err: c.Err}
		w.lease = c.Lease
		w.ch <- struct{}{}
	}
}

// failOverdue fails the waiters whose deadline has passed. A periodic sweep is cheaper than a timer
// per request, and precise enough.
func (b *inbox) failOverdue(now time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, w := range b.waiters {
		if w.deadline < now {
			delete(b.waiters, id)
			w.result = machine.Result{ID: id, Err: ErrTimeout}
			w.ch <- struct{}{}
		}
	}
}

// close fails all current and future waiters with err.
func (b *inbox) close(err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed != nil {
		return
	}
	b.closed = err
	for id, w := range b.waiters {
		delete(b.waiters, id)
		w.result = machine.Result{ID: id, Err: err}
		w.ch <- struct{}{}
	}
}
