package topic

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/sdk"
)

// idleTime is how long a Topic keeps an unused stream. It therefore needs no closing.
const idleTime = time.Second

// A stream carries one request at a time, for as long as a Topic is busy.
type stream struct {
	conn musterpb.Sequence_AppendClient
	ctx  streamContext
	end  context.CancelCauseFunc
	// While the stream is idle, these end it after idleTime, or with its connection. They are nil before
	// the first response.
	idle    *time.Timer
	unwatch func() bool
}

// A streamContext outlives the call that it was made for. If a call's context ends it, it reports
// that context's error, so that the SDK tells a timeout from a cancellation as in a unary call.
type streamContext struct {
	context.Context
	values context.Context
}

func (c streamContext) Err() error        { return context.Cause(c.Context) }
func (c streamContext) Value(key any) any { return c.values.Value(key) }

// exchange sends a request until a member accepts it, with the time limit of a unary call. It
// records the position in the response.
func (t *Topic) exchange(ctx context.Context, request *musterpb.AppendRequest) (*musterpb.AppendResponse, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, clientinfo.Timeout(t.client.Conn()))
		defer cancel()
	}

	var last error
	for backoff := retry.Jittered(10*time.Millisecond, time.Second); ; {
		history := t.client.History()
		r, err := t.send(ctx, request)
		switch {
		case err == nil:
			if history == "" {
				history = t.client.History()
			}
			t.position = position{r.GetPosition(), history, time.Now()}
			return r, nil
		case errors.Is(err, sdk.ErrUnknownOutcome):
			return nil, err
		case !errors.Is(err, sdk.ErrUnavailable) && !errors.Is(err, sdk.ErrOtherCluster):
			return nil, err
		case last == nil || !errors.Is(err, ctx.Err()): // the earlier error says more
			last = err
		}
		if backoff.Wait(ctx) {
			continue
		}
		for _, reason := range []error{sdk.ErrUnavailable, ctx.Err(), context.Cause(ctx)} {
			if !errors.Is(last, reason) {
				last = fmt.Errorf("%w: %w", reason, last)
			}
		}
		return nil, last
	}
}

// send sends a request once. The stream has the credentials of the call that opened it, so it is
// kept only if ctx cannot select a user.
func (t *Topic) send(ctx context.Context, request *musterpb.AppendRequest) (r *musterpb.AppendResponse, err error) {
	shared, writes := clientinfo.Allowed(ctx, t.client.Conn()), len(request.GetValues()) > 0
	s := t.takeStream(ctx, shared)
	var sent atomic.Bool
	stop := context.AfterFunc(ctx, func() {
		if sent.Load() {
			retry.Sleep(s.ctx, interruptDelay) // the response saves resolving the outcome
		}
		s.end(ctx.Err())
	})
	defer func() { //nolint:contextcheck // a kept stream outlives ctx
		if stop() && err == nil && shared {
			t.keepStream(s)
		} else {
			s.end(nil)
		}
	}()

	if s.conn == nil {
		service := musterpb.NewSequenceClient(t.client.Conn())
		if s.conn, err = service.Append(s.ctx); err != nil { //nolint:contextcheck // the stream outlives ctx
			return nil, err
		}
	}
	if writes && t.position.history != t.client.History() {
		return nil, errNewHistory
	}
	sent.Store(writes)
	_ = s.conn.Send(request) // Recv reports the cause of a failure, and whether the request was sent
	r, err = s.conn.Recv()
	// A member rejects a stream for another cluster at once. Later, that error replaces a response.
	if writes && s.idle != nil && errors.Is(err, sdk.ErrOtherCluster) {
		return nil, fmt.Errorf("%w: %w", sdk.ErrUnknownOutcome, err)
	}
	return r, err
}

// takeStream returns the idle stream, or one that is not open yet.
func (t *Topic) takeStream(ctx context.Context, shared bool) *stream {
	if s := t.stream; shared && s != nil {
		t.stream = nil
		if s.idle.Stop() && s.unwatch() {
			return s
		}
	}
	values := context.WithoutCancel(ctx)
	lasting, end := context.WithCancelCause(values)
	return &stream{ctx: streamContext{lasting, values}, end: end}
}

func (t *Topic) keepStream(s *stream) {
	end := func() { s.end(nil) }
	t.stream, s.idle, s.unwatch = s, time.AfterFunc(idleTime, end), context.AfterFunc(s.conn.Context(), end)
}
