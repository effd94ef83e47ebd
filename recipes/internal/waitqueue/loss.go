package waitqueue

import (
	"context"
	"errors"

	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/sdk"
)

type lostError struct{ text string }

func (e *lostError) Error() string { return e.text }

// NewLostError returns a sentinel error for ErrorSet.Lost, which [Loss] recognizes.
func NewLostError(text string) error { return &lostError{text} }

// lossKey is the context key for the error of a held key that has been lost or released.
type lossKey struct{}

// A heldContext is the context of a Held. It lets [Loss] find the Held from a derived context.
type heldContext struct {
	context.Context
	held *Held
}

func (c *heldContext) Value(key any) any {
	if key == (hold.ExposedKey{}) {
		return &c.held.waiter.exposed
	}
	v := c.held.value(c.Context, key)
	if v == nil && c.held.caller != nil {
		return c.held.caller.Value(key)
	}
	return v
}

// value implements the Value method of a context that depends on h.
func (h *Held) value(parent context.Context, key any) any {
	if key == (lossKey{}) {
		if err := h.Err(); err != nil {
			return err
		}
	}
	return parent.Value(key)
}

// Loss returns an error if ctx depends on a session or a held key that has ended. It also finds a
// loss that came after ctx was canceled for another reason.
func Loss(ctx context.Context) error {
	if err, ok := ctx.Value(lossKey{}).(error); ok {
		return err
	}
	if s, ok := ctx.Value(clientinfo.SessionKey{}).(*sdk.Session); ok && s.Err() != nil {
		return s.Err()
	}

	// A program may have passed the cause on to a context of its own.
	cause := context.Cause(ctx)
	_, lost := errors.AsType[*lostError](cause)
	_, left := errors.AsType[leftError](cause)
	if lost || left || errors.Is(cause, sdk.ErrSessionLost) || errors.Is(cause, sdk.ErrSessionClosed) {
		return cause
	}
	return nil
}
