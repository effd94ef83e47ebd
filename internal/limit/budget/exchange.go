package budget

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"
)

var errReclaimed = errors.New("the client stalled while the memory budget was full")

// exchange is the ResponseWriter that Serve passes to a handler. It charges writes to the budget.
type exchange struct {
	http.ResponseWriter
	budget  *Budget
	account string
	gate    *Gate

	mu       sync.Mutex // guards the fields below
	leave    func()     // releases the gate's slot; nil if none is held
	out      *Hold      // nil until the response is large
	kept     int
	written  int64
	writing  bool
	refused  bool
	aborted  bool
	finished bool
}

// Unwrap returns the underlying writer for http.ResponseController.
func (x *exchange) Unwrap() http.ResponseWriter { return x.ResponseWriter }

// genericErrors are the statuses with which handlers report a failed read or call.
var genericErrors = []int{http.StatusBadRequest, http.StatusTooManyRequests, http.StatusInternalServerError, http.StatusServiceUnavailable}

func (x *exchange) WriteHeader(code int) {
	x.mu.Lock()
	refused := x.refused
	x.mu.Unlock()
	// If the budget refused the request, turn a generic error into 429. Keep more specific codes,
	// such as 504 for an unknown outcome.
	if refused && slices.Contains(genericErrors, code) {
		code = http.StatusTooManyRequests
		x.Header().Set("Retry-After", "1")
	}
	x.ResponseWriter.WriteHeader(code)
}

func (x *exchange) Write(p []byte) (int, error) { return x.send(x.ResponseWriter, p) }

// Flush ignores the error, because the next write will fail too.
func (x *exchange) Flush() { _ = x.FlushError() }

// FlushError implements flushing for http.ResponseController.
func (x *exchange) FlushError() error {
	defer x.endWrite(x.beginWrite(0))
	if err := x.extendDeadline(); err != nil {
		return err
	}
	return http.NewResponseController(x.ResponseWriter).Flush()
}

// Hijack implements http.Hijacker. Writes through the returned buffered writer are charged to the
// budget.
func (x *exchange) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, rw, err := http.NewResponseController(x.ResponseWriter).Hijack()
	if err == nil {
		rw.Writer.Reset(hijackedWriter{x, conn})
	}
	return conn, rw, err
}

type hijackedWriter struct {
	x    *exchange
	conn net.Conn
}

func (w hijackedWriter) Write(p []byte) (int, error) { return w.x.send(w.conn, p) }

func (x *exchange) send(w io.Writer, p []byte) (done int, err error) {
	defer x.endWrite(x.beginWrite(len(p)))
	for {
		if err := x.extendDeadline(); err != nil {
			return done, err
		}
		n, err := w.Write(p[done:min(done+chunk, len(p))])
		if done += n; err != nil || done == len(p) {
			return done, err
		}
	}
}

// beginWrite charges the budget for a write of n bytes, and returns the amount charged. It also
// releases the request's slot in the Gate.
func (x *exchange) beginWrite(n int) (charged int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.writing = true
	if x.written += int64(n); x.written > Small && !x.finished {
		charged = copies*n + streamBuffers
		x.responseHold().Charge(charged)
	}
	x.endTurn()
	return charged
}

func (x *exchange) endWrite(charged int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.writing = false
	if charged > 0 {
		x.out.Release(charged)
	}
	x.settle()
	if !x.aborted {
		// Clear the deadline, because in HTTP/2 it would also end a stream that is not writing.
		x.setWriteDeadline(time.Time{})
	}
}

// extendDeadline gives the client StallTime to read the next chunk.
func (x *exchange) extendDeadline() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.aborted {
		return errReclaimed
	}
	x.out.Progress()
	x.setWriteDeadline(time.Now().Add(StallTime))
	return nil
}

// settle marks the request as busy, so that it is not aborted as stalled. It does nothing while a
// write is waiting for the client.
func (x *exchange) settle() {
	if !x.writing {
		x.out.Busy()
	}
}

func (x *exchange) responseHold() *Hold {
	if x.out == nil {
		x.out = x.budget.Open(x.account, x.abort)
	}
	return x.out
}

// enter acquires a slot of g unless the request already holds one.
func (x *exchange) enter(ctx context.Context, g *Gate) error {
	x.mu.Lock()
	building := x.leave != nil
	x.mu.Unlock()
	if building {
		return nil
	}
	leave, err := g.Enter(ctx, x.account)
	if err != nil {
		return err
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

func (x *exchange) endTurn() {
	if x.leave != nil {
		x.leave()
		x.leave = nil
	}
}

// note marks the request as refused if err is ErrExhausted, and returns err.
func (x *exchange) note(err error) error {
	if errors.Is(err, ErrExhausted) {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.refused = true
	}
	return err
}

// abort makes the blocked read or write fail, which also cancels the context of the request.
func (x *exchange) abort() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.finished {
		x.aborted = true
		past := time.Unix(1, 0)
		x.setWriteDeadline(past)
		// Ignore the error: a writer that does not support deadlines has no connection that could
		// stall.
		_ = http.NewResponseController(x.ResponseWriter).SetReadDeadline(past)
	}
}

func (x *exchange) setWriteDeadline(t time.Time) {
	if !x.finished {
		// Ignore the error: a writer that does not support deadlines has no connection that could
		// stall.
		_ = http.NewResponseController(x.ResponseWriter).SetWriteDeadline(t)
	}
}

func (x *exchange) finish() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.endTurn()
	x.out.Close()
	if !x.aborted {
		// This deadline limits the time to send the bytes that net/http still has buffered.
		x.setWriteDeadline(time.Now().Add(StallTime))
	}
	x.finished = true
}
