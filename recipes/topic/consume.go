package topic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// A ConsumeOption configures [Topic.Consume].
type ConsumeOption struct{ apply func(*consumer) }

// WithRetryDelay sets the function that returns how long to wait after the given attempt to handle
// a message has failed. The default is 1 s after the first attempt, and doubles up to 5 minutes.
func WithRetryDelay(delay func(attempt int) time.Duration) ConsumeOption {
	return ConsumeOption{func(c *consumer) { c.retryDelay = delay }}
}

// WithGracePeriod sets how long a running handler may continue after the context of [Topic.Consume]
// has ended, before its own context ends. The default is 20 s.
func WithGracePeriod(d time.Duration) ConsumeOption {
	return ConsumeOption{func(c *consumer) { c.grace = d }}
}

// WithSessionTTL sets how long a caller keeps its turn after its process has died or lost contact
// with the cluster. The default is that of [sdk.NewSession], 10 s.
func WithSessionTTL(d time.Duration) ConsumeOption {
	return ConsumeOption{func(c *consumer) { c.ttl = d }}
}

// WithErrorHandler sets the function that receives the errors that [Topic.Consume] recovers from:
// failed handlers, panics, failed saves and lost turns. It may be called concurrently. By default
// these errors are logged with [slog.Default].
func WithErrorHandler(report func(error)) ConsumeOption {
	return ConsumeOption{func(c *consumer) { c.report = report }}
}

// Consume calls the handler for each message after the named cursor, one at a time and in order,
// until ctx ends. A new cursor begins with the oldest message. A gap is passed to the handler like
// a message, with Missed set and no value. If the store is restored while Consume runs, the handler
// gets a gap of unknown size at its next turn, with the cursor's position as Seq. A program that was
// stopped gets none. Sequence numbers repeat after a restore, so only History and Seq together identify
// a message.
//
// Among all callers of Consume, one at a time has the turn for a cursor. The next takes over at
// once when that one stops, or after the time set by [WithSessionTTL] when it dies. Other
// subscribers of the cursor, such as [Topic.Subscribe], take no turns.
//
// Consume saves the cursor in the background, never ahead of the handler, never backward, and never
// after it has lost its turn. A crash or a lost turn repeats the messages that were not saved yet:
// normally the current one and those handled during the last write or two, and at most 100. The
// handler must therefore be idempotent. A clean stop repeats none.
//
// If the handler returns an error or panics, it gets the same message again after the delay set by
// [WithRetryDelay], and later messages wait. Each failure is recorded as by [Topic.ReportFailure].
// To skip a message, return nil, or call [Topic.Skip] from any program. Consume follows a move at
// once, also while it waits to retry. It also gives up a failing message that another subscriber of
// the cursor has saved, but still passes each later one to the handler.
//
// The handler's context has the values of ctx. It ends when the cursor is moved from the handler's
// message by [Topic.Skip] or [Topic.Seek], and when the turn is lost. A handler that
// ignores it can overlap with the next caller's.
//
// Consume waits through outages and a full store. When ctx ends, it waits for the running handler,
// tries for up to 3 s to save the cursor, and returns nil. The handler's context ends after the
// time set by [WithGracePeriod]. After a permanent error, such as [ErrAhead] or a missing
// permission, Consume shuts down in the same way and returns that error. Besides a subscriber's
// permissions, it needs to read and write NAME/turns/CURSOR/. Its key there may exceed a quota, as a
// queue consumer's may.
func (t *Topic) Consume(
	ctx context.Context, cursor string, handle func(context.Context, Message) error, opts ...ConsumeOption,
) error {
	c := &consumer{Topic: t, name: cursor, handle: handle, grace: 20 * time.Second}
	for _, o := range opts {
		o.apply(c)
	}
	if cursor == "" || handle == nil {
		return t.describe(fmt.Errorf("%w: Consume requires a cursor's name and a handler", sdk.ErrInvalid))
	}
	if c.retryDelay == nil {
		c.retryDelay = func(attempt int) time.Duration { return max(time.Second, hold.RetryDelay(attempt)) }
	}
	if c.report == nil {
		c.report = func(err error) { slog.WarnContext(ctx, "topic: recovered from an error", "err", err) }
	}

	task := waitqueue.Task{
		Client: t.client, ErrorSet: turnErrors, Name: c.String(), TTL: c.ttl, Acquire: c.awaitTurn,
		Work: func(_ context.Context, turn *waitqueue.Held) error { return c.runTurn(ctx, turn) },
	}
	for {
		lost, err := task.Run(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case lost != nil && !errors.Is(err, sdk.ErrQuotaExceeded): // see saver.trade
			err = lost
		case !needsNewTurn(err):
			return err
		}
		c.report(err)
		if !retry.Sleep(ctx, time.Second) {
			return nil
		}
	}
}

var turnErrors = waitqueue.ErrorSet{
	Recipe: "topic",
	Lost:   waitqueue.NewLostError("topic: lost the turn"),
	Left:   errors.New("topic: released the turn"),
}

// needsNewTurn reports whether a consumer that failed with err can continue in another turn.
func needsNewTurn(err error) bool {
	return hold.IsOutage(err) || errors.Is(err, turnErrors.Lost) || errors.Is(err, sdk.ErrLeaseNotFound) ||
		errors.Is(err, sdk.ErrNoSpace) || errors.Is(err, errNewHistory)
}

// consumer is the state of one call of Consume.
type consumer struct {
	*Topic
	name       string // of the cursor
	handle     func(context.Context, Message) error
	retryDelay func(int) time.Duration
	grace, ttl time.Duration
	report     func(error)

	history string // the history ID to which the handler's state belongs; "" until one is known
}

func (c *consumer) String() string { return strings.TrimSuffix(c.prefix, "/") + ", cursor " + c.name }

// awaitTurn waits in the cursor's wait queue. The name is escaped so that the queue of "a" does not
// contain that of "a/b". The lane keeps members from taking the keys for a lock's, which they would
// list, and report as stuck while a standby waits. Its "waiting/" lets them exceed a quota; see
// keyspace.ClassOfQueue.
func (c *consumer) awaitTurn(ctx context.Context, cfg waitqueue.Config) (*waitqueue.Held, error) {
	c.history = cmp.Or(c.history, c.client.History())
	cfg.Prefix, cfg.Lane = c.prefix+"turns/"+url.PathEscape(c.name)+"/", "waiting/consumer-"
	cfg.Strict = true
	cfg.Foreign = nil // the lane makes all keys look foreign
	w, err := waitqueue.Enter(ctx, cfg)
	return turnErrors.Hold(w, err, c.String(), 0)
}

// runTurn handles messages until ctx ends, the turn is lost or an error is permanent.
func (c *consumer) runTurn(ctx context.Context, turn *waitqueue.Held) error {
	receiving, stop := turn.Bind(ctx)
	defer stop(nil)
	s, err := newSaver(receiving, c, turn)
	if err != nil {
		return c.describe(err)
	}

	// The handler and the saver outlive ctx, but not the turn.
	handling, stopHandling := turn.Bind(context.WithoutCancel(ctx))
	defer stopHandling(nil)
	saving, stopSaving := turn.Bind(context.WithoutCancel(ctx))
	defer stopSaving(nil)

	var saveErr error
	var background sync.WaitGroup
	background.Go(func() {
		saveErr = s.run(saving, stop)
		stop(saveErr)
	})
	background.Go(func() {
		<-receiving.Done()
		retry.Sleep(handling, c.grace)
		stopHandling(context.Cause(receiving))
	})

	stop(c.receive(receiving, handling, s))
	stopHandling(nil)
	s.close()
	defer time.AfterFunc(lastSaveTime, func() { stopSaving(context.DeadlineExceeded) }).Stop()
	background.Wait()

	if saveErr != nil && ctx.Err() != nil && turn.Err() == nil {
		c.report(fmt.Errorf("%w; the next subscriber may repeat the last messages", saveErr))
	}
	return context.Cause(receiving)
}

// receive passes messages to the handler until ctx ends or the subscription fails.
func (c *consumer) receive(ctx, handling context.Context, s *saver) error {
	r := &receiver{saver: s, sub: &subscription{Topic: c.Topic}, handling: handling}

	// A restore ends the turn, so no subscription lives to report it.
	r.sub.isRestored = c.isForeign(c.history)
	for m, err := range r.sub.messages(ctx, FromCursor(c.name)) {
		if err != nil {
			return err
		}
		if !s.reserve(ctx) {
			break
		}
		switch err := r.process(ctx, m); {
		case errors.Is(err, errMoved):
			r.sub.takeBack(m)
			s.release()
		case err != nil:
			return err
		case m.Revision == 0: // the gap of a restore, if there is no cursor
			s.release()
		default:
			s.record(m)
		}
		if m.Missed < 0 || c.history == "" {
			c.history = m.History
		}
	}
	return context.Cause(ctx)
}

// A receiver calls the handler for the messages of one subscription.
type receiver struct {
	*saver
	sub      *subscription
	handling context.Context

	// The handler's context derives from handling, and is replaced after a move has ended it.
	current context.Context
	cancel  context.CancelCauseFunc
}

// passedBy returns the mark of a move that has passed m since its delivery, if there is one.
func (r *receiver) passedBy(m Message) (cursorvalue.Mark, bool) {
	mark := r.sub.follower.latest.Load().Mark
	return mark, mark != r.sub.mark && mark.Passes(m.delivery())
}

// process calls the handler until it succeeds, or until another subscriber has saved m. It returns
// errMoved if a move passes m first.
func (r *receiver) process(ctx context.Context, m Message) error {
	for attempt := 1; r.handling.Err() == nil && ctx.Err() == nil; attempt++ {
		if _, ok := r.passedBy(m); ok {
			return errMoved
		}
		err := r.attempt(m)
		if err == nil {
			return nil
		}
		if errors.Is(context.Cause(r.current), errMoved) {
			return errMoved
		}

		kind := "message"
		if m.Missed != 0 {
			kind = "gap up to message"
		}
		r.report(fmt.Errorf("topic %s: %s %d, attempt %d: %w", r.consumer, kind, m.Seq, attempt, err))
		if ctx.Err() == nil { // a stop is no failure of the message
			_ = r.ReportFailure(ctx, r.name, m, err) // the consumer works without the record
		}
		if !r.awaitRetry(ctx, m, r.retryDelay(attempt)) {
			continue
		}

		_, v, at, err := r.readCursor(ctx, r.name)
		if at == 0 {
			return r.describe(err)
		}
		if m.Missed >= 0 && v.Missed == 0 && v.Covers(m.delivery().Position) {
			return nil
		}
	}
	return cmp.Or(context.Cause(ctx), context.Cause(r.handling))
}

// attempt calls the handler once. A trim lets it finish, because nobody has rejected its message.
func (r *receiver) attempt(m Message) error {
	if r.current == nil || r.current.Err() != nil {
		// A plain child would not notice the turn's loss at once after the process was suspended.
		r.current, r.cancel = r.turn.Bind(r.handling)
	}
	r.sub.follower.listen(func() {
		if mark, ok := r.passedBy(m); ok && isRejected(mark, m) {
			r.cancel(errMoved)
		}
	})
	defer r.sub.follower.unlisten()
	return r.call(r.current, m)
}

// awaitRetry waits for d. It returns false if ctx ends or a move passes m first.
func (r *receiver) awaitRetry(ctx context.Context, m Message, d time.Duration) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.sub.follower.listen(func() {
		if _, ok := r.passedBy(m); ok {
			cancel()
		}
	})
	defer r.sub.follower.unlisten()
	return retry.Sleep(ctx, d)
}

// call runs the handler and converts a panic into an error.
func (c *consumer) call(ctx context.Context, m Message) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("panic: %v\n%s", v, debug.Stack())
		}
	}()
	return c.handle(ctx, m)
}
