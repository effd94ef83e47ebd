package waitqueue

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/sdk"
)

// retryDelay is the delay between two runs of a Task.
const retryDelay = 100 * time.Millisecond

// A Task describes a function to run while a key is held. The task has a session to itself, which
// it may take over from an earlier task; see [hold.RunPooled].
type Task struct {
	Client   *sdk.Client
	ErrorSet ErrorSet
	Name     string
	TTL      time.Duration // TTL of the session; zero means the SDK's default
	Hooks    hold.Hooks
	// Acquire completes a Config that has Session, Private and Foreign set, and waits until the key
	// is held.
	Acquire func(context.Context, Config) (*Held, error)
	// Work is called with a context that ends when the caller's context ends or when the key is
	// lost.
	Work func(context.Context, *Held) error
}

// Run acquires the key, calls Work once and releases the key, even if Work panics. If the session
// or the key is lost during the wait, Run starts over with a new session.
//
// It returns two errors. The first, lost, is non-nil if the key was lost during Work. The second,
// err, is Work's error, or the reason why Work was not called.
func (t Task) Run(ctx context.Context) (lost, err error) {
	var started bool
	var attemptErr error
	err = hold.RunPooled(ctx, t.Client, t.TTL, t.Hooks, func(s *sdk.Session) (hold.Next, error) {
		var first *Waiter
		started, lost, attemptErr = t.attempt(ctx, Config{Session: s, first: &first})
		switch {
		case !started && (hold.IsOutage(attemptErr) || errors.Is(attemptErr, t.ErrorSet.Lost)):
			return hold.Again, attemptErr
		case lost == nil && first != nil && first.settled():
			return hold.Reuse, attemptErr
		}
		return hold.Close, attemptErr
	})
	if started {
		return lost, err
	}
	if !errors.Is(err, attemptErr) { // no session could be opened
		err = t.ErrorSet.Describe(t.Name, err)
	}
	return nil, withContextError(ctx, err)
}

// Backoff waits before another attempt. It returns an error if ctx ends first.
func (t Task) Backoff(ctx context.Context) error {
	if !retry.Sleep(ctx, retryDelay) {
		return t.ErrorSet.Describe(t.Name, withContextError(ctx, context.Cause(ctx)))
	}
	return nil
}

// settled reports whether the waiter was turned away or has deleted its key, and no delayed request
// can affect a later waiter on its session. A key that is named after the lease would be reused,
// and a holder that knows the lease may have attached keys to it, or may revoke it later.
func (p *Waiter) settled() bool {
	turnedAway := p.Rev == 0 && p.head.Key != ""
	return p.unique && p.doubts == 0 && !p.exposed.Load() && (turnedAway || p.released.Load())
}

func (t Task) attempt(ctx context.Context, c Config) (started bool, lost, err error) {
	c.Private, c.Foreign = true, t.Hooks.Foreign
	if c.Foreign == nil {
		c.Foreign = func(key string) {
			slog.WarnContext(ctx, "waiting for a key that belongs to another name", "name", t.Name, "key", key)
		}
	}
	h, err := t.Acquire(ctx, c)
	if err != nil {
		return false, nil, err
	}
	h.caller = context.WithoutCancel(ctx)
	defer h.End()
	if err := h.Err(); err != nil {
		return false, nil, err
	}
	work, cancel := h.Bind(ctx)
	defer cancel(nil)
	err = t.Work(work, h)
	if errors.Is(context.Cause(h.ctx), t.ErrorSet.Left) { // Work released the key itself
		if h.waiter.missing.Load() {
			lost = t.ErrorSet.Describe(t.Name, ErrGone)
		}
		return true, lost, err
	}
	if lost := h.Err(); lost != nil {
		return true, lost, err
	}
	cancel(nil)
	return true, h.release(ctx), err
}

// release deletes the key, and returns an error if the key was already gone. The holder may not
// know of such a loss yet, because the watch on a held key starts late and may lag.
//
// It makes only one attempt, because a retry could not tell whether the first attempt or someone
// else had deleted the key. If the attempt fails, the key is deleted when the session ends.
func (h *Held) release(ctx context.Context) error {
	h.End()
	defer h.waiter.awaitRevocation()
	ctx, cancel := ctxutil.Context(ctx, ctxutil.Grace)
	defer cancel()
	s := h.waiter.cfg.Session
	ctx, stop := context.WithTimeout(ctx, min(cleanupTime, time.Until(s.Deadline())))
	defer stop()
	r, err := s.Client().Delete(ctx, h.waiter.Key)
	if err == nil && r.Deleted == 0 {
		return h.errs.Describe(h.name, ErrGone)
	}
	h.waiter.released.Store(err == nil)
	return nil
}

// Bind returns a child of ctx that also ends when the key is lost.
func (h *Held) Bind(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	inner, cancel := context.WithCancelCause(ctx)
	work := workContext{inner, cancel, h}
	stop := context.AfterFunc(h.ctx, work.check)
	return work, func(cause error) {
		stop()
		cancel(cause)
	}
}

// A workContext is a context that ends when the key is lost. Its Err method checks the clock, as
// that of a session's context does. A process that was suspended therefore sees the loss before any
// timer fires.
type workContext struct {
	context.Context
	cancel context.CancelCauseFunc
	held   *Held
}

func (w workContext) check() {
	if err := w.held.Err(); err != nil {
		w.cancel(err)
	}
}

func (w workContext) Err() error {
	w.check()
	return w.Context.Err()
}

func (w workContext) Value(key any) any { return w.held.value(w.Context, key) }
