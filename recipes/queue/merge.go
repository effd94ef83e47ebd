package queue

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"time"

	"github.com/musterhq/muster/recipes/internal/settle"
	"github.com/musterhq/muster/sdk"
)

const (
	// mergeLen is how many transactions are sent as one.
	mergeLen = 64
	// mergeGrace is how long a caller whose context has ended waits before it cancels a
	// transaction that others share.
	mergeGrace = 100 * time.Millisecond
)

// merger sends the small transactions that a Queue's goroutines make at the same moment as one
// request. It never waits for more, so a single caller loses no time. The transactions must be
// independent of each other: all their conditions are evaluated before any of them is executed.
type merger struct {
	client *sdk.Client

	mu   sync.Mutex
	open *merged // accepts more transactions
}

// merged is one request.
type merged struct {
	txns   []sdk.Txn
	ctx    context.Context
	cancel context.CancelFunc

	done   chan struct{} // closed when result and err are set
	result sdk.TxnResult
	err    error
}

// txn runs t as Client.Txn does.
func (m *merger) txn(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error) {
	if ctx.Err() != nil {
		return m.client.Txn(ctx, t)
	}
	b, i := m.add(ctx, t)
	if i == 0 {
		runtime.Gosched() // lets the goroutines that are runnable add theirs
		if m.seal(b) == 1 {
			return m.client.Txn(ctx, t)
		}
		go m.send(b)
	}
	b.wait(ctx)
	switch {
	case b.err == nil:
		r := *b.result.Results[i].Txn
		r.Header = b.result.Header
		return r, nil
	case errors.Is(b.err, sdk.ErrUnknownOutcome):
		return sdk.TxnResult{}, b.err
	}
	// Nothing was executed, and the cause may be another caller's transaction.
	return m.client.Txn(ctx, t)
}

// settleMerged is like settle.Txn, but t may share its request with others.
func (q *Queue) settleMerged(ctx context.Context, t sdk.Txn) (r sdk.TxnResult, doubt bool, err error) {
	return settle.Do(ctx, func() (sdk.TxnResult, error) { return q.merger.txn(ctx, t) })
}

// add appends t to the open request, and returns that request and the position in it.
func (m *merger) add(ctx context.Context, t sdk.Txn) (*merged, int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.open == nil || len(m.open.txns) == mergeLen {
		m.open = &merged{}
	}
	b := m.open
	if len(b.txns) == 1 {
		b.done = make(chan struct{})
		b.ctx, b.cancel = context.WithCancel(context.WithoutCancel(ctx))
	}
	b.txns = append(b.txns, t)
	return b, len(b.txns) - 1
}

// seal closes b to further transactions and returns their number.
func (m *merger) seal(b *merged) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.open == b {
		m.open = nil
	}
	return len(b.txns)
}

func (m *merger) send(b *merged) {
	defer close(b.done)
	defer b.cancel()
	ops := make([]sdk.Op, len(b.txns))
	for i, t := range b.txns {
		ops[i] = sdk.OpTxn(t)
	}
	b.result, b.err = m.client.Txn(b.ctx, sdk.Txn{Then: ops})
}

// wait returns when the request has ended. If ctx ends first, it cancels the request, whose error
// then tells every caller whether it was sent.
func (b *merged) wait(ctx context.Context) {
	select {
	case <-b.done:
	case <-ctx.Done():
		defer time.AfterFunc(mergeGrace, b.cancel).Stop()
		<-b.done
	}
}
