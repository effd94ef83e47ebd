package waitqueue

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/ctxutil"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Words are what a recipe says of its places.
type Words struct {
	Recipe string // at the head of its errors
	Lost   error  // held once, and not any more
	Left   error  // the cause of a context that ended by Leave
	// UsesName is set if the recipe keeps state in the key NAME, beside the prefix NAME/.
	UsesName bool
}

// Describe gives the error of what was done to a name.
func (w Words) Describe(name string, err error) error {
	if errors.Is(err, ErrGone) {
		return fmt.Errorf("%w: %s: the key was deleted by another", w.Lost, name)
	}
	if w.UsesName && errors.Is(err, sdk.ErrPermissionDenied) {
		err = fmt.Errorf("%w; %s", err, GrantsFor(name))
	}
	return fmt.Errorf("%s: %s: %w", w.Recipe, name, err)
}

// Held is a place that its holder has been served at. Its methods may be called concurrently.
type Held struct {
	words  Words
	name   string
	place  *Place
	token  sdk.Token
	ctx    context.Context
	cancel context.CancelCauseFunc
	turn   chan struct{} // held by Update: one change at a time
	leave  outcome.Duty
}

// Hold makes the handle of a place that was reached, or tells why it wasn't.
func (w Words) Hold(p *Place, err error, name string, epoch int64) (*Held, error) {
	if err != nil {
		return nil, w.Describe(name, err)
	}
	h := &Held{words: w, name: name, place: p, token: sdk.Token{Epoch: epoch, Revision: p.Rev}, turn: make(chan struct{}, 1)}
	h.ctx, h.cancel = p.cfg.Session.Derive()
	h.scheduleWatch()
	return h, nil
}

// lose ends the context because of err. If the key was deleted with its lease, the cause is the
// loss of the session.
func (h *Held) lose(ctx context.Context, err error) {
	if !errors.Is(err, ErrGone) {
		h.cancel(fmt.Errorf("%w: %s: cannot watch the key: %w", h.words.Lost, h.name, err))
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	s := h.place.cfg.Session
	_, leaseErr := s.Client().KeepAliveOnce(ctx, s.Lease())
	s.Heed(leaseErr)
	h.cancel(h.words.Describe(h.name, err))
}

// Context ends with the session, at its local deadline, when the key is deleted, or with Leave.
func (h *Held) Context() context.Context { return h.ctx }

// Token is made of the key's create revision.
func (h *Held) Token() sdk.Token { return h.token }

// Key is the own key in the store.
func (h *Held) Key() string { return h.place.Key }

// Guard gives the compares that hold while the key stands.
func (h *Held) Guard() []sdk.Cmp { return h.place.Guard() }

// Over is nil while the place can be relied on, as far as is known here.
func (h *Held) Over() error {
	if h.ctx.Err() == nil {
		return nil
	}
	cause := context.Cause(h.ctx)
	if errors.Is(cause, h.words.Lost) {
		return cause
	}
	return fmt.Errorf("%w: %s: %w", h.words.Lost, h.name, cause)
}

// Verify asks the quorum whether the key stands.
func (h *Held) Verify(ctx context.Context) error {
	if err := h.Over(); err != nil {
		return err
	}
	return h.heed(ctx, h.place.Verify(ctx))
}

// heed describes the error of a call, and ends the context if the call found the key deleted.
func (h *Held) heed(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, ErrGone) {
		h.lose(ctx, err)
	}
	return h.words.Describe(h.name, err)
}

// Update sets the key's value if the place is still held. One that returned before another began can't overwrite it, not
// even if its outcome was unknown.
func (h *Held) Update(ctx context.Context, value []byte) error {
	select {
	case h.turn <- struct{}{}:
		defer func() { <-h.turn }()
	case <-ctx.Done():
		return h.words.Describe(h.name, context.Cause(ctx))
	}
	if err := h.Over(); err != nil {
		return err
	}
	return h.heed(ctx, h.place.Update(ctx, value))
}

// Leave ends Context and gives the place up, also if ctx has ended: whoever waits behind it would wait for as long as the session
// lives. What can't be done while the caller waits goes on in the background. It may be called again.
func (h *Held) Leave(ctx context.Context) error {
	h.End()
	defer h.place.awaitRevocation()
	endless := ctx.Done() == nil
	ctx, cancel := outcome.Patient(ctx)
	defer cancel()
	// The first attempt runs on this goroutine, which saves most of the cost of a short hold.
	if h.place.removals.Load() == 0 {
		attempt := ctx
		if !endless {
			var stop context.CancelFunc
			attempt, stop = ctxutil.Context(ctx, ctxutil.Grace)
			defer stop()
		}
		switch err := h.place.remove(attempt); {
		case err == nil:
			return nil
		case attempt.Err() != nil:
			return h.words.Describe(h.name, h.leave.Detach(ctx, h.place.cfg.Session.Done(), h.place.Leave))
		case !sdk.IsTransient(err):
			return h.words.Describe(h.name, err)
		}
	}
	if err := h.leave.Do(ctx, h.place.cfg.Session.Done(), h.place.Leave); err != nil {
		return h.words.Describe(h.name, err)
	}
	return nil
}

// End ends Context alone.
func (h *Held) End() {
	h.cancelWatch()
	h.cancel(left{h})
}

// left is the cause of a context that ended by Leave. It is formatted only if it is printed.
type left struct{ held *Held }

func (l left) Error() string { return l.held.words.Left.Error() + ": " + l.held.name }

func (l left) Unwrap() error { return l.held.words.Left }
