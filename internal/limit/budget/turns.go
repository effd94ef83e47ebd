package budget

import (
	"context"
	"sync"
)

// Turns is a semaphore per account: it bounds each account's concurrent operations. Unlike a Gate,
// it has no overall limit, does not wait for memory and has no timeout.
type Turns struct {
	limit int

	mu       sync.Mutex // guards the accounts map and each entry's callers count
	accounts map[string]*accountTurns
}

type accountTurns struct {
	running chan struct{}
	callers int // running or waiting
}

// NewTurns returns a Turns that allows each account the given number of concurrent operations.
func NewTurns(each int) *Turns { return &Turns{limit: each, accounts: map[string]*accountTurns{}} }

// Enter waits until the account has fewer running operations than the limit. If ctx ends first,
// Enter returns the context's error. On success the caller must call the returned function leave
// exactly once.
func (t *Turns) Enter(ctx context.Context, account string) (leave func(), err error) {
	t.mu.Lock()
	a := t.accounts[account]
	if a == nil {
		a = &accountTurns{running: make(chan struct{}, t.limit)}
		t.accounts[account] = a
	}
	a.callers++
	t.mu.Unlock()
	select {
	case a.running <- struct{}{}:
		return func() {
			<-a.running
			t.forget(account, a)
		}, nil
	case <-ctx.Done():
		t.forget(account, a)
		return nil, ctx.Err()
	}
}

func (t *Turns) forget(account string, a *accountTurns) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a.callers--; a.callers == 0 {
		delete(t.accounts, account)
	}
}
