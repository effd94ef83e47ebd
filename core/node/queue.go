package node

import "sync"

// A queue passes work from the node's event loop to a goroutine that consumes the work in bulk.
// Pushing to the queue never blocks. The queue still stays bounded, because the loop allows at most
// two pending log writes and raft limits the size of the unapplied entries.
type queue[T any] struct {
	mu     sync.Mutex
	ready  sync.Cond
	items  []T
	closed bool
}

func newQueue[T any]() *queue[T] {
	q := &queue[T]{}
	q.ready.L = &q.mu
	return q
}

func (q *queue[T]) push(v T) {
	q.mu.Lock()
	q.items = append(q.items, v)
	q.mu.Unlock()
	q.ready.Signal()
}

// take waits for items and returns all of them, or false once the queue is closed and empty. The
// argument spare is a slice returned by an earlier call, whose memory take reuses.
func (q *queue[T]) take(spare []T) ([]T, bool) {
	clear(spare)
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.items) == 0 {
		if q.closed {
			return nil, false
		}
		q.ready.Wait()
	}
	items := q.items
	q.items = spare[:0]
	return items, true
}

func (q *queue[T]) empty() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.items) == 0
}

func (q *queue[T]) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.ready.Broadcast()
}
