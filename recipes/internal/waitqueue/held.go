package waitqueue

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// An ErrorSet holds the errors that a recipe reports for its waiters.
type ErrorSet struct {
	Recipe string // the prefix of error messages
	Lost   error  // reported when the key is no longer held; see NewLostError
	Left   error  // the cause that Held.Context reports after Leave
	// UsesName is set if the recipe keeps state in the key NAME, in addition to the keys under
	// NAME/.
	UsesName bool
}

// Describe wraps err with the kind of recipe and the name of the lock or other resource.
func (w ErrorSet) Describe(name string, err error) error {
	if errors.Is(err, errGoneWithLease) {
		return fmt.Errorf("%w: %s: %w", w.Lost, name, err)
	}
	if errors.Is(err, ErrGone) {
		return fmt.Errorf("%w: %s: the key was deleted by another client", w.Lost, name)
	}
	if w.UsesName && errors.Is(err, sdk.ErrPermissionDenied) {
		err = fmt.Errorf("%w; %s", err, GrantsFor(name))
	}
	return fmt.Errorf("%s: %s: %w", w.Recipe, name, err)
}

// Held is a waiter whose wait has ended, so that it holds the lock or other resource. It is safe
// for concurrent use.
type Held struct {
	errs   ErrorSet
	name   string
	waiter *Waiter
	token  sdk.Token
	ctx    context.Context
	public heldContext // ctx, as Context returns it
	// caller, if set, is the context of a Task. Its values stand in for those of a pooled session.
	caller context.Context
	cancel context.CancelCauseFunc
	turn   chan struct{} // serializes Update
	leave  outcome.Finalizer
}

// Hold converts the results of [Enter] into either a Held value or an error of this recipe.
func (w ErrorSet) Hold(p *Waiter, err error, name string, epoch int64) (*Held, error) {
	if err != nil {
		return nil, w.Describe(name, err)
	}
	h := &Held{errs: w, name: name, waiter: p, token: sdk.Token{Epoch: epoch, Revision: p.Rev}, turn: make(chan struct{}, 1)}
	h.ctx, h.cancel = p.cfg.Session.Derive()
	h.public = heldContext{h.ctx, h}
	h.scheduleWatch()
	return h, nil
}

// lose cancels h's context because of err. If the key was deleted because its lease ended, the
// context reports the loss of the session as its cause.
func (h *Held) lose(ctx context.Context, err error) {
	if !errors.Is(err, ErrGone) {
		h.cancel(fmt.Errorf("%w: %s: cannot watch the key: %w", h.errs.Lost, h.name, err))
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	s := h.waiter.cfg.Session
	_, leaseErr := s.Client().KeepAliveOnce(ctx, s.Lease())
	s.Heed(leaseErr)
	h.cancel(h.errs.Describe(h.name, err))
}

// Context returns a context that ends with the session, with Leave, or when the key is deleted.
func (h *Held) Context() context.Context { return &h.public }

// Token returns the fencing token, which is based on the key's create revision.
func (h *Held) Token() sdk.Token { return h.token }

// Key returns the holder's key, which reveals its lease.
func (h *Held) Key() string {
	h.waiter.exposed.Store(true)
	return h.waiter.Key
}

// Guard returns comparisons that succeed as long as the key exists.
func (h *Held) Guard() []sdk.Cmp { return h.waiter.Guard() }

// Err returns nil until the key is known to be lost or released. It sends no request.
func (h *Held) Err() error {
	if h.ctx.Err() == nil {
		return nil
	}
	cause := context.Cause(h.ctx)
	if errors.Is(cause, h.errs.Lost) {
		return cause
	}
	return fmt.Errorf("%w: %s: %w", h.errs.Lost, h.name, cause)
}

// Verify checks with a linearizable read that the key exists.
func (h *Held) Verify(ctx context.Context) error {
	if err := h.Err(); err != nil {
		return err
	}
	return h.handleError(ctx, h.waiter.Verify(ctx))
}

// handleError wraps the error of a call with the kind of recipe and the resource's name. If the
// call found that the key was deleted, handleError also cancels h's context.
func (h *Held) handleError(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, ErrGone) {
		h.lose(ctx, err)
	}
	return h.errs.Describe(h.name, err)
}

// Update sets the key's value if it is still held. A delayed request of an earlier Update never
// overwrites a later one.
func (h *Held) Update(ctx context.Context, value []byte) error {
	if !chanutil.Acquire(ctx, h.turn) {
		return h.errs.Describe(h.name, context.Cause(ctx))
	}
	defer func() { <-h.turn }()
	if err := h.Err(); err != nil {
		return err
	}
	return h.handleError(ctx, h.waiter.Update(ctx, value))
}

// Leave cancels h's context and deletes the key. It deletes the key even if ctx has ended, because
// the key would otherwise block later waiters until the session ends. An unfinished deletion
// continues in the background. Leave may be called again.
func (h *Held) Leave(ctx context.Context) error {
	h.End()
	defer h.waiter.awaitRevocation()
	endless := ctx.Done() == nil
	ctx, cancel := outcome.WithDefaultTimeout(ctx)
	defer cancel()
	// The first attempt runs on this goroutine. When a key is held only briefly, handing the
	// attempt to another goroutine would account for most of the total cost.
	if h.waiter.removals.Load() == 0 {
		attempt := ctx
		if !endless {
			var stop context.CancelFunc
			attempt, stop = ctxutil.Context(ctx, ctxutil.Grace)
			defer stop()
		}
		switch err := h.waiter.remove(attempt); {
		case err == nil:
			h.waiter.released.Store(true)
			return nil
		case attempt.Err() != nil:
			return h.errs.Describe(h.name, h.leave.Detach(ctx, h.waiter.cfg.Session.Done(), h.waiter.Leave))
		case !sdk.IsTransient(err):
			return h.errs.Describe(h.name, err)
		}
	}
	if err := h.leave.Do(ctx, h.waiter.cfg.Session.Done(), h.waiter.Leave); err != nil {
		return h.errs.Describe(h.name, err)
	}
	return nil
}

// End cancels h's context without deleting the key.
func (h *Held) End() {
	h.cancelWatch()
	h.cancel(leftError{h})
}

// leftError is the cause that Held.Context reports after Leave. Its message is built only when it
// is needed.
type leftError struct{ held *Held }

func (l leftError) Error() string { return l.held.errs.Left.Error() + ": " + l.held.name }

func (l leftError) Unwrap() error { return l.held.errs.Left }
