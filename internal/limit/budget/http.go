package budget

import (
	"context"
	"io"
	"net/http"
	"sync"
	"time"
)

const (
	// StallTime is how long an HTTP client may make no progress, even if the budget is not full.
	StallTime = 30 * time.Second
	// chunk is the unit in which the progress of a response is measured.
	chunk = 64 << 10
	// copies is the assumed number of in-memory copies of the bytes that a handler reads or writes.
	copies = 2
	// streamBuffers is the number of bytes charged to the budget while a write is blocked. It
	// accounts for the queues that fill up in the meantime.
	streamBuffers = 128 << 10
)

// Policy determines how Serve treats a request.
type Policy struct {
	Account string
	// Gate is the gate that [Build] enters for requests to this route.
	Gate *Gate
	// Eager makes Serve enter the gate before it calls the handler. The handler must then call
	// [Yield] before it blocks.
	Eager bool
	// Stream stops Serve from charging the request body. The handler must read each message through
	// a [Meter].
	Stream bool
	// Refuser writes the 429 response in the route's error format. If it is nil, plain text is
	// used.
	Refuser interface {
		Refuse(w http.ResponseWriter, q *http.Request, code int, err error)
	}
}

// Serve calls h within the budget. It reserves memory for a large request body, charges writes to
// the budget while they block, and disconnects a client that stalls. If the request holds a slot of
// the gate, its first write releases the slot.
//
// If the budget has at any point denied memory or a slot to the request, Serve replaces a generic
// error status from the handler with 429.
func (b *Budget) Serve(w http.ResponseWriter, q *http.Request, p Policy, h http.Handler) {
	if b == nil {
		h.ServeHTTP(w, q)
		return
	}
	x := &exchange{ResponseWriter: w, budget: b, account: p.Account, gate: p.Gate}
	defer x.finish()
	b.serving.Add(1)
	defer b.serving.Add(-1)
	ctx := context.WithValue(q.Context(), exchangeKey{}, x)
	q = q.WithContext(ctx)
	var err error
	if !p.Stream && q.Body != nil && (q.ContentLength < 0 || q.ContentLength > Small) {
		m := NewMeter(ctx, q.Body)
		defer m.Close()
		if q.ContentLength > 0 {
			err = m.reserve(int(min(q.ContentLength, maxReserve)))
		}
		q.Body = struct {
			io.Reader
			io.Closer
		}{m, q.Body}
	}
	if err == nil && p.Eager {
		err = Build(ctx)
	}
	if err == nil {
		h.ServeHTTP(x, q)
		return
	}
	if q.ContentLength != 0 {
		// Close the connection. Otherwise net/http would read the request body before responding.
		w.Header().Set("Connection", "close")
	}
	w.Header().Set("Retry-After", "1")
	if p.Refuser != nil {
		p.Refuser.Refuse(x, q, http.StatusTooManyRequests, ErrExhausted)
	} else {
		http.Error(x, ErrExhausted.Error(), http.StatusTooManyRequests)
	}
}

// Build waits for a slot of the route's gate, so that the handler may build a large response. The
// next write or Yield releases the slot. Like the other functions that take a context, Build does
// nothing outside Serve.
func Build(ctx context.Context) error {
	if x := exchangeOf(ctx); x != nil {
		return x.note(x.enter(ctx, x.gate))
	}
	return nil
}

// Yield releases the request's slot and the bytes charged by Keep. A handler calls it before it
// waits for an event.
func Yield(ctx context.Context) {
	if x := exchangeOf(ctx); x != nil {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.endTurn()
		if x.kept > 0 {
			x.out.Release(x.kept)
			x.kept = 0
		}
	}
}

// Keep charges n bytes that the handler keeps in memory in addition to the bytes that it writes.
// The charge lasts until the handler calls Yield or returns.
func Keep(ctx context.Context, n int) {
	if x := exchangeOf(ctx); x != nil {
		x.mu.Lock()
		defer x.mu.Unlock()
		if !x.finished {
			x.kept += n
			x.responseHold().Charge(n)
			x.settle()
		}
	}
}

// Retain charges n bytes that the handler holds across several calls. Unlike the charge of Keep, it
// outlasts Yield, and ends when release is called or the handler returns.
func Retain(ctx context.Context, n int) (release func()) {
	x := exchangeOf(ctx)
	if x == nil {
		return func() {}
	}
	whileServing := func(change func(*Hold)) {
		x.mu.Lock()
		defer x.mu.Unlock()
		if !x.finished {
			change(x.responseHold())
			x.settle()
		}
	}
	whileServing(func(h *Hold) { h.Charge(n) })
	return sync.OnceFunc(func() { whileServing(func(h *Hold) { h.Release(n) }) })
}

// Convert waits for a concurrency slot. The handler needs the slot to encode the data that it has
// charged with Keep. Unlike Build, Convert cannot fail. It also does not wait for free memory,
// because the handler's own data may be what fills the budget.
func Convert(ctx context.Context) {
	if x := exchangeOf(ctx); x != nil {
		// Ignore the error. The reply is already in memory, so rejecting it would save no memory.
		_ = x.enter(ctx, x.budget.converting)
	}
}

// NoteRefusal records that a call made for the request was refused because of overload.
func NoteRefusal(ctx context.Context) {
	if x := exchangeOf(ctx); x != nil {
		_ = x.note(ErrExhausted)
	}
}

// WaitsForRoom reports whether a read request that timed out should be retried. That is the case if
// the budget is full but the clients that hold the memory are making progress. If the budget is
// full and no client is making progress, WaitsForRoom records a refusal.
func WaitsForRoom(ctx context.Context) bool {
	x := exchangeOf(ctx)
	if x == nil || ctx.Err() != nil {
		return false
	}
	b := x.budget
	b.mu.Lock()
	full, progressing := b.used >= b.limit || len(b.waiting) > 0, b.anyProgress()
	b.mu.Unlock()
	if full && !progressing {
		NoteRefusal(ctx)
	}
	return full && progressing
}

// Serving reports whether ctx belongs to a request within Serve.
func Serving(ctx context.Context) bool { return exchangeOf(ctx) != nil }

// AccountOf returns the account of the request that ctx belongs to, or "" outside Serve.
func AccountOf(ctx context.Context) string {
	if x := exchangeOf(ctx); x != nil {
		return x.account
	}
	return ""
}

type exchangeKey struct{}

func exchangeOf(ctx context.Context) *exchange {
	x, _ := ctx.Value(exchangeKey{}).(*exchange)
	return x
}
