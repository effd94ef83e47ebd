package grpcbudget

import (
	"context"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/limit/budget"
)

// Waitlist limits how many streams may wait for memory. A limit is needed because each waiting
// stream buffers up to one flow-control window of data, which the memory budget does not count. A
// Waitlist is safe for concurrent use. A nil Waitlist imposes no limit.
type Waitlist struct {
	capacity int

	mu       sync.Mutex
	total    int
	accounts map[string]int
}

// NewWaitlist returns a Waitlist with the given capacity. When it is full, each account may still
// have a few waiters.
func NewWaitlist(capacity int) *Waitlist {
	return &Waitlist{capacity: capacity, accounts: map[string]int{}}
}

// Acquire calls hold.Acquire. If the list is full, it returns budget.ErrExhausted unless the memory
// is available immediately.
func (w *Waitlist) Acquire(ctx context.Context, account string, hold *budget.Hold, n int) error {
	return w.Wait(ctx, account, func(ctx context.Context) error { return hold.Acquire(ctx, n) })
}

// Wait is like Acquire, for any function that waits for memory.
func (w *Waitlist) Wait(ctx context.Context, account string, acquire func(context.Context) error) error {
	if w == nil {
		return acquire(ctx)
	}
	if w.enter(account) {
		defer w.leave(account)
		return acquire(ctx)
	}
	brief, cancel := context.WithTimeout(ctx, 5*time.Millisecond)
	defer cancel()
	if acquire(brief) != nil {
		return budget.ErrExhausted
	}
	return nil
}

func (w *Waitlist) enter(account string) bool {
	const minPerAccount = 8
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.total >= w.capacity && w.accounts[account] >= minPerAccount {
		return false
	}
	w.total++
	w.accounts[account]++
	return true
}

func (w *Waitlist) leave(account string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.total--
	if w.accounts[account]--; w.accounts[account] == 0 {
		delete(w.accounts, account)
	}
}
