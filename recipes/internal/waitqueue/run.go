package waitqueue

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/ctxutil"
	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/internal/waitkey"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// retryDelay separates attempts that each need a new session.
const retryDelay = 100 * time.Millisecond

// Task is a function that runs while a place is held, on a session of its own.
type Task struct {
	Client *sdk.Client
	Words  Words
	Name   string
	TTL    time.Duration // of the session; zero means the SDK's default
	// Acquire waits for the place.
	Acquire func(context.Context, *sdk.Session) (*Held, error)
	// Work is called with a context that ends when the caller's does or the place is lost.
	Work func(context.Context, *Held) error
}

// Run acquires the place, calls Work once and releases the place, even if Work panics. It starts
// over with a new session if the session or the key is lost while waiting. err is the result of
// Work or the reason why Work was not called. lost is non-nil if the place was lost during Work.
func (t Task) Run(ctx context.Context) (lost, err error) {
	for {
		var started bool
		started, lost, err = t.attempt(ctx)
		if started || !errors.Is(err, sdk.ErrSessionLost) && !errors.Is(err, t.Words.Lost) {
			return lost, err
		}
		if err := t.Backoff(ctx); err != nil {
			return nil, err
		}
	}
}

// Backoff waits before another attempt. It returns an error if ctx ends first.
func (t Task) Backoff(ctx context.Context) error {
	if !retry.Sleep(ctx, retryDelay) {
		return t.Words.Describe(t.Name, withContextError(ctx, context.Cause(ctx)))
	}
	return nil
}

func (t Task) attempt(ctx context.Context) (started bool, lost, err error) {
	var opts []sdk.SessionOption
	if t.TTL != 0 {
		opts = append(opts, sdk.WithTTL(t.TTL))
	}
	s, err := outcome.NewSession(ctx, t.Client, opts...)
	if err != nil {
		return false, nil, t.Words.Describe(t.Name, err)
	}
	defer func() {
		ctx, cancel := context.WithTimeout(ctx, cleanupTime)
		defer cancel()
		_ = s.Close(ctx) // deletes the key; during an outage it continues in the background
	}()
	h, err := t.Acquire(waitkey.WithPrivateSession(ctx), s)
	if err != nil {
		return false, nil, err
	}
	defer h.End()
	if err := h.Over(); err != nil {
		return false, nil, err
	}
	inner, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	work := workContext{inner, cancel, h}
	defer context.AfterFunc(h.ctx, work.check)()
	err = t.Work(work, h)
	if errors.Is(context.Cause(h.ctx), t.Words.Left) { // Work released the place itself
		if h.place.missing.Load() {
			lost = t.Words.Describe(t.Name, ErrGone)
		}
		return true, lost, err
	}
	if lost := h.Over(); lost != nil {
		return true, lost, err
	}
	cancel(nil)
	return true, h.release(ctx), err
}

// release deletes the key, and returns an error if it was already gone: the watch of a held key
// starts late and may lag. It makes one attempt, because a retry could not tell who deleted the
// key. If that attempt fails, the key goes with the session.
func (h *Held) release(ctx context.Context) error {
	h.End()
	defer h.place.awaitRevocation()
	ctx, cancel := ctxutil.Context(ctx, ctxutil.Grace)
	defer cancel()
	ctx, stop := context.WithTimeout(ctx, cleanupTime)
	defer stop()
	if r, err := h.place.cfg.Session.Client().Delete(ctx, h.place.Key); err == nil && r.Deleted == 0 {
		return h.words.Describe(h.name, ErrGone)
	}
	return nil
}

// workContext ends when a place is lost. Like a session's context, it checks the clock in Err, so
// a process that was suspended sees the loss before any timer fires.
type workContext struct {
	context.Context
	cancel context.CancelCauseFunc
	held   *Held
}

func (w workContext) check() {
	if err := w.held.Over(); err != nil {
		w.cancel(err)
	}
}

func (w workContext) Err() error {
	w.check()
	return w.Context.Err()
}
