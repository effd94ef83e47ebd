package outcome

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/sdk"
)

// defaultTimeout limits the wait for a release whose context has no deadline.
const defaultTimeout = 5 * time.Second

var errTimeout = fmt.Errorf("%w within %v", sdk.ErrUnavailable, defaultTimeout)

// A Finalizer completes an operation, such as releasing a lock, even if the caller's context ends.
// The zero value is ready for concurrent use.
type Finalizer struct {
	mu struct {
		sync.Mutex
		under *work
	}
}

// work is a running operation. err is set before done is closed.
type work struct {
	done chan struct{}
	err  error
}

// Do calls the function try at least once. It retries until try succeeds or fails permanently, or
// until the channel passed as over is closed. The context passed to try is never canceled, so try
// must set its own timeout.
//
// If ctx ends first, Do returns the context's error, but it always waits at least one second for
// the operation. The operation then continues in the background, and a later call of Do waits for
// the same operation.
func (d *Finalizer) Do(ctx context.Context, over <-chan struct{}, try func(context.Context) error) error {
	waiting, cancel := ctxutil.Context(ctx, ctxutil.Grace)
	defer cancel()
	w := d.begin(ctx, over, try)
	select {
	case <-w.done:
		return w.err
	case <-waiting.Done():
		return stillTrying(ctx)
	}
}

// Detach starts the operation as Do does, but returns at once. Use it if ctx has already ended and
// the caller cannot wait any longer.
func (d *Finalizer) Detach(ctx context.Context, over <-chan struct{}, try func(context.Context) error) error {
	d.begin(ctx, over, try)
	return stillTrying(ctx)
}

func stillTrying(ctx context.Context) error {
	return fmt.Errorf("%w; still retrying in the background", context.Cause(ctx))
}

func (d *Finalizer) begin(ctx context.Context, over <-chan struct{}, try func(context.Context) error) *work {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.under != nil {
		return d.mu.under
	}
	w := &work{done: make(chan struct{})}
	d.mu.under = w
	go func() {
		w.err = retryUntil(context.WithoutCancel(ctx), over, try)
		d.mu.Lock()
		d.mu.under = nil
		d.mu.Unlock()
		close(w.done)
	}()
	return w
}

func retryUntil(ctx context.Context, over <-chan struct{}, try func(context.Context) error) error {
	backoff := newBackoff(20 * time.Millisecond)
	for {
		err := try(ctx)
		if f := (permanent{}); errors.As(err, &f) || !sdk.IsTransient(err) {
			return err
		}
		select {
		case <-over:
			return err
		case <-time.After(backoff.Next()):
		}
	}
}

type permanent struct{ error }

func (f permanent) Unwrap() error { return f.error }

// Permanent marks err so that a Finalizer does not retry, even if err is transient.
func Permanent(err error) error { return permanent{err} }

// WithDefaultTimeout adds a 5 s deadline to a context that has none.
func WithDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeoutCause(ctx, defaultTimeout, errTimeout)
}
