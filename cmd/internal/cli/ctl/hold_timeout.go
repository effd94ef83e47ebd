package ctl

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/sdk"
)

// errWaitOver is the cause of the end of a wait that has reached its limit.
var errWaitOver = errors.New("the wait has reached --timeout")

// A waitLimit ends a holder's wait after --timeout. It does not run while the resource is held.
type waitLimit struct {
	timeout time.Duration // 0 for no limit
	timer   *time.Timer   // nil if there is no limit
}

// register adds the flag. goal says what the command waits for.
func (w *waitLimit) register(f *pflag.FlagSet, goal string) {
	f.DurationVar(&w.timeout, "timeout", 0,
		"exit with code 75 after waiting this long "+goal+"; COMMAND may run for longer (0: no limit)")
}

// stop suspends the limit, and reports whether the wait has ended in time.
func (w *waitLimit) stop() bool { return w.timer == nil || w.timer.Stop() }

// restart begins another wait, after stop.
func (w *waitLimit) restart() {
	if w.timer != nil {
		w.timer.Reset(w.timeout)
	}
}

// run calls recipe with a context that ends at the limit. The error has the code exitLocked only if
// another client was ahead in the wait queue of name, and the cluster still answers. Connecting and
// joining the queue may take longer than a short limit, so such an attempt is repeated with more time.
func (w *waitLimit) run(ctx context.Context, c *sdk.Client, name string, recipe func(context.Context) error) error {
	switch {
	case w.timeout < 0:
		return badArgs("--timeout must not be negative")
	case w.timeout == 0:
		return recipe(ctx)
	}

	for limit, extra := w.timeout, time.Second/4; ; limit, extra = extra, 2*extra {
		over, err := w.attempt(ctx, limit, recipe)
		if !over {
			return err
		}
		if _, err := c.Get(ctx, name+"/", sdk.WithCountOnly()); err != nil {
			return err
		}
		if _, blocked := errors.AsType[*await.Blocked](err); blocked {
			return &failure{
				code: exitLocked,
				text: fmt.Sprintf("%q is still held by another client after %v", name, w.timeout),
				hint: "this client has left the wait queue; 'muster ctl explain lock NAME' shows the holder",
			}
		}
	}
}

// attempt calls recipe once, and reports whether the limit has ended its wait.
func (w *waitLimit) attempt(
	ctx context.Context, limit time.Duration, recipe func(context.Context) error,
) (over bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	w.timer = time.AfterFunc(limit, func() { cancel(errWaitOver) })
	defer w.timer.Stop()

	err = recipe(ctx)
	return errors.Is(context.Cause(ctx), errWaitOver), err
}
