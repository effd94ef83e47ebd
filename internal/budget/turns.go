package budget

import (
	"context"
	"sync"
)

// Turns bounds how many operations each account has under way. Unlike a Gate, it is independent of
// the room in a budget, and waits for as long as the caller does.
type Turns struct {
	each int

	mu       sync.Mutex // guards accounts and their callers
	accounts map[string]*accountTurns
}

type accountTurns struct {
	running chan struct{}
	callers int // running or waiting
}

// NewTurns returns Turns that allow each account so many operations.
func NewTurns(each int) *Turns { return &Turns{each: each, accounts: map[string]*accountTurns{}} }

// Enter waits for a turn of account, or returns the error of ctx. The caller calls leave once.
func (t *Turns) Enter(ctx context.Context, account string) (leave func(), err error) {
	t.mu.Lock()
	a := t.accounts[account]
	if a == nil {
		a = &accountTurns{running: make(chan struct{}, t.each)}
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
