package budget

import (
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"
)

const (
	// StallTime is how long an HTTP client may make no progress even if the budget has room.
	StallTime = 30 * time.Second
	// chunk is the unit in which the progress of an answer is observed.
	chunk = 64 << 10
	// copies is how many times a handler is assumed to hold the bytes that it reads or writes.
	copies = 2
	// streamBuffers is charged for the queues that fill up behind a blocked write.
	streamBuffers = 128 << 10
)

// Policy says how Serve treats a request.
type Policy struct {
	Account string
	// Gate is the gate of the route, which [Build] enters.
	Gate *Gate
	// Eager makes Serve enter the gate before it calls the handler. A handler that blocks must
	// then call [Yield] first.
	Eager bool
	// Stream leaves the request body alone. The handler reads each message through a [Meter].
	Stream bool
	// Refuse writes a 429 in the format of the route. Nil means plain text.
	Refuse func(w http.ResponseWriter, q *http.Request, code int, err error)
}

// Serve calls h within the budget. It reserves room for a large request body, charges writes while
// they block, and disconnects a client that stalls. A turn at the gate ends with the first write.
// After the budget has refused any part of the request, an error status becomes 429.
func (b *Budget) Serve(w http.ResponseWriter, q *http.Request, p Policy, h http.Handler) {
	if b == nil {
		h.ServeHTTP(w, q)
		return
	}
	x := &exchange{ResponseWriter: w, budget: b, account: p.Account, gate: p.Gate}
	defer x.finish()
	ctx := context.WithValue(q.Context(), exchangeKey{}, x)
	q = q.WithContext(ctx)
	var err error
	if !p.Stream && q.Body != nil && (q.ContentLength < 0 || q.ContentLength > Small) {
		m := NewMeter(ctx, q.Body)
		defer m.Release()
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
		w.Header().Set("Connection", "close") // net/http would wait for the body before it answers
	}
	w.Header().Set("Retry-After", "1")
	if p.Refuse != nil {
		p.Refuse(x, q, http.StatusTooManyRequests, ErrExhausted)
	} else {
		http.Error(x, ErrExhausted.Error(), http.StatusTooManyRequests)
	}
}

// Build waits for the request's turn to build a large answer. The turn ends with the next write or
// Yield. Like the other functions that take a context, it does nothing outside Serve.
func Build(ctx context.Context) error {
	x := exchangeOf(ctx)
	if x == nil {
		return nil
	}
	x.mu.Lock()
	building := x.leave != nil
	x.mu.Unlock()
	if building {
		return nil
	}
	leave, err := x.gate.Enter(ctx, x.account)
	if err != nil {
		return x.note(err)
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.finished || x.leave != nil {
		leave()
	} else {
		x.leave = leave
	}
	return nil
}

// Yield ends the request's turn, and releases what Keep has charged. A handler calls it before it
// waits for an event.
func Yield(ctx context.Context) {
	if x := exchangeOf(ctx); x != nil {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.endTurn()
		x.out.Release(x.kept)
		x.kept = 0
	}
}

// Keep charges n bytes that the handler holds besides those it writes, until it yields or returns.
func Keep(ctx context.Context, n int) {
	if x := exchangeOf(ctx); x != nil {
		x.mu.Lock()
		defer x.mu.Unlock()
		if !x.finished {
			x.kept += n
			x.answerHold().Charge(n)
			x.settle()
		}
	}
}

// Send writes p to w as Serve writes an answer. It is for a connection that the handler has hijacked.
func Send(ctx context.Context, w io.Writer, p []byte) (int, error) {
	if x := exchangeOf(ctx); x != nil {
		return x.send(w, p)
	}
	return w.Write(p)
}

type exchangeKey struct{}

func exchangeOf(ctx context.Context) *exchange {
	x, _ := ctx.Value(exchangeKey{}).(*exchange)
	return x
}

var errReclaimed = errors.New("the client stalled while the memory budget was full")

// exchange is the ResponseWriter of a request within the budget.
type exchange struct {
	http.ResponseWriter
	budget  *Budget
	account string
	gate    *Gate

	mu       sync.Mutex // guards the fields below
	leave    func()     // ends the turn; nil without one
	out      *Hold      // nil until the answer is large
	kept     int
	written  int64
	writing  bool
	refused  bool
	aborted  bool
	finished bool
}

// Unwrap is for http.ResponseController.
func (x *exchange) Unwrap() http.ResponseWriter { return x.ResponseWriter }

func (x *exchange) WriteHeader(code int) {
	x.mu.Lock()
	if x.refused && code >= http.StatusBadRequest {
		code = http.StatusTooManyRequests
	}
	x.mu.Unlock()
	if code == http.StatusTooManyRequests && x.Header().Get("Retry-After") == "" {
		x.Header().Set("Retry-After", "1")
	}
	x.ResponseWriter.WriteHeader(code)
}

func (x *exchange) Write(p []byte) (int, error) { return x.send(x.ResponseWriter, p) }

func (x *exchange) Flush() { _ = x.FlushError() } // the next write fails too

// FlushError is for http.ResponseController.
func (x *exchange) FlushError() error {
	defer x.endWrite(x.beginWrite(0))
	if err := x.progress(); err != nil {
		return err
	}
	return http.NewResponseController(x.ResponseWriter).Flush()
}

func (x *exchange) send(w io.Writer, p []byte) (done int, err error) {
	defer x.endWrite(x.beginWrite(len(p)))
	for {
		if err := x.progress(); err != nil {
			return done, err
		}
		n, err := w.Write(p[done:min(done+chunk, len(p))])
		if done += n; err != nil || done == len(p) {
			return done, err
		}
	}
}

// beginWrite ends the turn and returns the bytes that it has charged for a write of n.
func (x *exchange) beginWrite(n int) (charged int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.writing = true
	if x.written += int64(n); x.written > Small {
		charged = copies*n + streamBuffers
		x.answerHold().Charge(charged)
	}
	x.endTurn()
	return charged
}

func (x *exchange) endWrite(charged int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.writing = false
	x.out.Release(charged)
	x.settle()
	if !x.aborted {
		x.setWriteDeadline(time.Time{}) // in HTTP/2 it would also end an idle stream
	}
}

// progress gives the client StallTime for the next chunk.
func (x *exchange) progress() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.aborted {
		return errReclaimed
	}
	x.out.Progress()
	x.setWriteDeadline(time.Now().Add(StallTime))
	return nil
}

// settle exempts the request from being reclaimed unless it waits for its client.
func (x *exchange) settle() {
	if !x.writing {
		x.out.Busy()
	}
}

func (x *exchange) answerHold() *Hold {
	if x.out == nil {
		x.out = x.budget.Open(x.account, x.abort)
	}
	return x.out
}

func (x *exchange) endTurn() {
	if x.leave != nil {
		x.leave()
		x.leave = nil
	}
}

// note records a refusal by the budget and returns err.
func (x *exchange) note(err error) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.refused = x.refused || errors.Is(err, ErrExhausted)
	return err
}

// abort fails the blocked read or write, which also cancels the context of the request.
func (x *exchange) abort() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.finished {
		x.aborted = true
		past := time.Unix(1, 0)
		x.setWriteDeadline(past)
		_ = http.NewResponseController(x.ResponseWriter).SetReadDeadline(past) // see setWriteDeadline
	}
}

func (x *exchange) setWriteDeadline(t time.Time) {
	// A writer without deadlines has no connection to stall.
	_ = http.NewResponseController(x.ResponseWriter).SetWriteDeadline(t)
}

func (x *exchange) finish() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.finished = true
	x.endTurn()
	x.out.Close()
	if !x.aborted {
		x.setWriteDeadline(time.Now().Add(StallTime)) // for the bytes that net/http has buffered
	}
}
