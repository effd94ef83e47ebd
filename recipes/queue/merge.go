package queue

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

const (
	// mergeLen is the maximum number of transactions merged into one. Each has up to three
	// operations.
	mergeLen = 40
	// mergeGrace is how long a caller whose context has ended waits before it cancels a
	// transaction that others share.
	mergeGrace = 100 * time.Millisecond
)

// merger combines small transactions into one request if a Queue's goroutines make them at the same
// moment. It never waits for more transactions, so a single caller loses no time. Calls that may be
// for different users are not merged.
//
// The transactions must be independent of each other, because all their conditions are evaluated
// before any transaction is executed. If a condition fails, each transaction is sent again on its
// own.
type merger struct {
	client *sdk.Client

	mu   sync.Mutex
	open *merged // the request that still accepts more transactions
}

type merged struct {
	caller any // see clientinfo.Caller
	txns   []sdk.Txn
	ctx    context.Context
	cancel context.CancelFunc

	done   chan struct{} // closed when result and err are set
	result sdk.TxnResult
	err    error
}

// txn runs t as Client.Txn does.
func (m *merger) txn(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error) {
	caller, known := clientinfo.Caller(ctx, m.client.Conn())
	if ctx.Err() != nil || !known {
		return m.client.Txn(ctx, t)
	}
	b, i := m.add(ctx, caller, t)
	if i == 0 {
		runtime.Gosched() // let other runnable goroutines add their transactions
		if m.seal(b) == 1 {
			return m.client.Txn(ctx, t)
		}
	}
	if ctx.Done() != nil {
		// If ctx ends, cancel the shared request instead of returning early. The request's error
		// then tells every caller whether the request was sent.
		defer context.AfterFunc(ctx, b.cancelSoon)()
	}
	if i == 0 {
		m.send(b)
	}
	<-b.done
	switch {
	case b.err == nil && b.result.Succeeded:
		r := b.result
		for _, earlier := range b.txns[:i] {
			r.Results = r.Results[len(earlier.Then):]
		}
		r.Results = r.Results[:len(t.Then)]
		return r, nil
	case errors.Is(b.err, sdk.ErrUnknownOutcome):
		return sdk.TxnResult{}, b.err
	}
	// The merged request was not executed. Another caller's transaction may be the cause, so send t
	// on its own.
	return m.client.Txn(ctx, t)
}

// settleMerged is like outcome.Txn, but t may share its request with others.
func (q *Queue) settleMerged(ctx context.Context, t sdk.Txn) (r sdk.TxnResult, doubt bool, err error) {
	return outcome.Do(ctx, func() (sdk.TxnResult, error) { return q.merger.txn(ctx, t) })
}

// add appends t to the open request, and returns that request and t's position in it.
func (m *merger) add(ctx context.Context, caller any, t sdk.Txn) (*merged, int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.open == nil || len(m.open.txns) == mergeLen || m.open.caller != caller {
		m.open = &merged{caller: caller}
	}
	b := m.open
	if len(b.txns) == 1 {
		b.done = make(chan struct{})
		b.ctx, b.cancel = context.WithCancel(context.WithoutCancel(ctx))
	}
	b.txns = append(b.txns, t)
	return b, len(b.txns) - 1
}

// seal stops b from accepting more transactions, and returns the number of transactions in b.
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
	var all sdk.Txn
	for _, t := range b.txns {
		all.If, all.Then = append(all.If, t.If...), append(all.Then, t.Then...)
	}
	b.result, b.err = m.client.Txn(b.ctx, all)
}

func (b *merged) cancelSoon() {
	defer time.AfterFunc(mergeGrace, b.cancel).Stop()
	<-b.done
}
