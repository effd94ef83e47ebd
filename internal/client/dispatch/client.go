package dispatch

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/sdk"
)

// ErrDeclined means that a request was not executed and never will be.
var ErrDeclined = errors.New("dispatch: request declined")

var errNoReply = fmt.Errorf("%w: the member did not answer a write to the queue", sdk.ErrUnknownOutcome)

const (
	// busyCalls is how many calls a client must make within one second before it opens a stream.
	busyCalls = 16
	// quietTime is how long a stream may go without a reply, or without any requests, before it is
	// closed.
	quietTime = 5 * time.Second
	// cancelGrace is how long a call whose context has ended still waits for its reply.
	cancelGrace = 200 * time.Millisecond
	// failurePause is how long a client waits after a failure before it opens another stream.
	// absencePause is the wait if the server lacks the service or denies access to it.
	failurePause = 5 * time.Second
	absencePause = time.Minute
)

// Client sends the requests for one queue. It has a stream and goroutines only while it is busy, so
// it needs no closing. It is safe for concurrent use. The stream uses the credentials of the call
// that opened it, so the Client declines any call that might be made on behalf of a different user.
type Client struct {
	store  *sdk.Client
	prefix string

	mu      sync.Mutex // guards the fields below and those of the streams
	current *stream    // the stream that accepts requests; nil if there is none
	running bool       // a stream is being opened or served
	// Number of calls since the counter was last reset. The next field holds the time of that
	// reset.
	calls     int
	counted   time.Time
	notBefore time.Time // when the next stream may be opened
}

// stream holds the client-side state of one dispatch stream.
type stream struct {
	history string        // history ID of the cluster when the stream was opened
	timeout time.Duration // timeout of a request whose context has no deadline
	wake    chan struct{}

	unsent     []byte
	last, sent uint64 // sequence numbers of the last queued and last sent requests
	waiting    map[uint64]waiter
	// active records whether anything has happened since the last idle check. It is set when a
	// reply arrives, and when a request is made while no other is pending.
	active bool
}

type waiter struct {
	replies chan<- reply
	due     time.Time // when the reply is overdue; zero if the call's context has a deadline
}

// NewClient returns a client for the queue whose keys begin with prefix.
func NewClient(store *sdk.Client, prefix string) *Client {
	return &Client{store: store, prefix: prefix}
}

// Do sends r to the member and waits for the result. The error is [ErrDeclined] or matches
// sdk.ErrUnknownOutcome.
func (c *Client) Do(ctx context.Context, r Request) (Result, error) {
	if ctx.Err() != nil || !r.valid() || !clientinfo.Allowed(ctx, c.store.Conn()) {
		return Result{}, ErrDeclined
	}
	replies := c.enqueue(ctx, &r)
	if replies == nil {
		return Result{}, ErrDeclined
	}
	var got reply
	select {
	case got = <-replies:
	case <-ctx.Done():
		select {
		case got = <-replies:
		case <-time.After(cancelGrace):
			c.pause(failurePause)
			return Result{}, fmt.Errorf("%w: %w", errNoReply, context.Cause(ctx))
		}
	}
	switch got.outcome {
	case executed:
		return got.Result, nil
	case declined:
		return Result{}, ErrDeclined
	case refused:
		c.pause(failurePause)
		return Result{}, ErrDeclined
	}
	c.pause(failurePause)
	return Result{}, errNoReply
}

// pause declines all requests for at least d.
func (c *Client) pause(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.current = nil
	if until := time.Now().Add(d); until.After(c.notBefore) {
		c.notBefore = until
	}
}

// enqueue adds r to the current stream. It returns nil if there is no usable stream or the stream
// has too many unanswered requests.
func (c *Client) enqueue(ctx context.Context, r *Request) <-chan reply {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.current
	if s == nil {
		c.openIfBusy(ctx)
		return nil
	}
	if len(s.waiting) >= maxUnanswered || s.history != c.store.History() {
		return nil
	}
	replies := make(chan reply, 1)
	s.active = s.active || len(s.waiting) == 0
	s.last++
	w := waiter{replies: replies}
	if _, bounded := ctx.Deadline(); !bounded {
		w.due = time.Now().Add(s.timeout)
		if r.Kind == Wait {
			w.due = w.due.Add(holdTime)
		}
	}
	s.unsent, s.waiting[s.last] = appendRequest(s.unsent, s.last, r), w
	chanutil.Signal(s.wake)
	return replies
}

// openIfBusy counts a call, and opens a stream in the background after enough of them. The caller
// holds c.mu.
func (c *Client) openIfBusy(ctx context.Context) {
	now := time.Now()
	if now.Sub(c.counted) > time.Second {
		c.calls, c.counted = 0, now
	}
	if c.calls++; c.calls < busyCalls || c.running || now.Before(c.notBefore) || len(c.prefix) > maxName {
		return
	}
	c.running = true
	go func() {
		switch err := c.run(context.WithoutCancel(ctx)); {
		case status.Code(err) == codes.Unimplemented, errors.Is(err, sdk.ErrPermissionDenied):
			c.pause(absencePause)
		case err != nil:
			c.pause(failurePause)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.running = false
	}()
}

// run opens a stream and serves it until it fails or is no longer used.
func (c *Client) run(ctx context.Context) error {
	var helpers sync.WaitGroup
	defer helpers.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	s := &stream{
		timeout: clientinfo.Timeout(c.store.Conn()), wake: make(chan struct{}, 1), waiting: map[uint64]waiter{},
	}
	helpers.Go(func() { cancel(c.supervise(ctx, s)) })
	conn, err := musterpb.NewQueueClient(c.store.Conn()).Dispatch(ctx)
	if err != nil {
		return err
	}
	_ = conn.Send(wrapperspb.Bytes([]byte(c.prefix))) // Recv reports the cause of a failure
	if _, err := conn.Recv(); err != nil {
		return err
	}
	c.mu.Lock()
	s.history, s.active, c.current = c.store.History(), true, s
	c.mu.Unlock()
	helpers.Go(func() { c.send(ctx, s, conn) })
	for err == nil {
		var m *wrapperspb.BytesValue
		if m, err = conn.Recv(); err == nil {
			err = c.deliver(s, m.GetValue())
			// After ErrOtherCluster the stream is still open, so it has no trailer yet.
		} else if !errors.Is(err, sdk.ErrOtherCluster) {
			c.declineListed(s, conn.Trailer())
		}
	}
	if unanswered := c.abandon(s); unanswered == 0 && ctx.Err() != nil {
		return nil
	}
	return err
}

// supervise monitors the stream s. It returns nil when s has been inactive for quietTime or ctx has
// ended, and clientinfo.ErrSilent as soon as a reply is overdue. It uses one timer for all
// requests, because a timer per request would be slower.
func (c *Client) supervise(ctx context.Context, s *stream) error {
	const checks = 5
	tick := time.NewTicker(quietTime / checks)
	defer tick.Stop()
	due := time.NewTimer(s.timeout)
	defer due.Stop()
	for quiet := 0; quiet < checks; {
		select {
		case <-ctx.Done():
			return nil
		case <-due.C:
			left := c.untilDue(s)
			if left <= 0 {
				return clientinfo.ErrSilent
			}
			due.Reset(left)
			continue
		case <-tick.C:
		}
		c.mu.Lock()
		quiet++
		if s.active {
			quiet, s.active = 0, false
		} else if quiet == checks {
			c.current = nil
		}
		c.mu.Unlock()
	}
	return nil
}

// untilDue returns the time left until the earliest moment at which a reply on s can be overdue.
func (c *Client) untilDue(s *stream) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	left := s.timeout
	for _, w := range s.waiting {
		if !w.due.IsZero() {
			left = min(left, time.Until(w.due))
		}
	}
	return left
}

func (c *Client) send(ctx context.Context, s *stream, conn musterpb.Queue_DispatchClient) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		}
		runtime.Gosched() // lets a worker's Ack request and its next Wait request share a message
		c.mu.Lock()
		b := s.unsent
		s.unsent, s.sent = nil, s.last
		c.mu.Unlock()
		if len(b) > 0 && conn.Send(wrapperspb.Bytes(b)) != nil {
			return // Recv reports the cause
		}
	}
}

func (c *Client) deliver(s *stream, b []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for s.active = true; len(b) > 0; {
		r, rest, ok := nextReply(b)
		if !ok || s.waiting[r.seq].replies == nil {
			return errors.New("dispatch: malformed reply")
		}
		s.waiting[r.seq].replies <- r
		delete(s.waiting, r.seq)
		b = rest
	}
	return nil
}

// abandon ends the calls that wait on s and returns their number.
func (c *Client) abandon(s *stream) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.current, s.unsent = nil, nil
	for seq, w := range s.waiting {
		if seq > s.sent {
			w.replies <- reply{outcome: declined}
		} else {
			w.replies <- reply{outcome: unknown}
		}
	}
	return len(s.waiting)
}
