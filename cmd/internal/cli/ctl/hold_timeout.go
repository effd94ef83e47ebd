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
		checked := make(chan error, 1)
		over, err := w.attempt(ctx, limit, recipe, func() { checked <- checkCluster(ctx, c, name) })
		if !over {
			return err
		}
		if err := <-checked; err != nil {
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

// checkCluster reads the wait queue of name. In an outage it closes c, so that the requests that leave
// the queue do not each wait for their own timeout. The waiter's key then expires with its lease.
func checkCluster(ctx context.Context, c *sdk.Client, name string) error {
	_, err := c.Get(ctx, name+"/", sdk.WithCountOnly())
	if sdk.IsTransient(err) {
		c.Close()
	}
	return err
}

// attempt calls recipe once, and reports whether the limit has ended its wait. If so, atLimit is
// called in another goroutine, while recipe cleans up.
func (w *waitLimit) attempt(
	ctx context.Context, limit time.Duration, recipe func(context.Context) error, atLimit func(),
) (over bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	w.timer = time.AfterFunc(limit, func() {
		cancel(errWaitOver)
		atLimit()
	})
	defer w.timer.Stop()

	err = recipe(ctx)
	return errors.Is(context.Cause(ctx), errWaitOver), err
}
