package outcome

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/ctxutil"
	"github.com/musterhq/muster/sdk"
)

// patience is how long who gives something back waits at most where its context has no deadline.
const patience = 5 * time.Second

var errImpatient = fmt.Errorf("%w within %v", sdk.ErrUnavailable, patience)

// Duty is what has to be done once it was asked for, such as giving a lock back: it is not given up because the caller's
// context has ended. The zero Duty is ready for use, by any number of goroutines.
type Duty struct {
	mu struct {
		sync.Mutex
		under *work
	}
}

// work is a duty being done; err is set once done is closed.
type work struct {
	done chan struct{}
	err  error
}

// Do calls try until it succeeds, fails for good, or over is closed, which doesn't keep it from being called once. It returns
// what came of that, or the context's error if that ends first, though not within the first second; the rest goes on in the
// background, and who calls again meanwhile waits for the same. try's context doesn't end: it bounds itself.
func (d *Duty) Do(ctx context.Context, over <-chan struct{}, try func(context.Context) error) error {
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

// Detach is like Do for a caller that has already waited until ctx ended. It returns at once.
func (d *Duty) Detach(ctx context.Context, over <-chan struct{}, try func(context.Context) error) error {
	d.begin(ctx, over, try)
	return stillTrying(ctx)
}

func stillTrying(ctx context.Context) error {
	return fmt.Errorf("%w; it is still being tried", context.Cause(ctx))
}

func (d *Duty) begin(ctx context.Context, over <-chan struct{}, try func(context.Context) error) *work {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.under != nil {
		return d.mu.under
	}
	w := &work{done: make(chan struct{})}
	d.mu.under = w
	go func() {
		w.err = insist(context.WithoutCancel(ctx), over, try)
		d.mu.Lock()
		d.mu.under = nil
		d.mu.Unlock()
		close(w.done)
	}()
	return w
}

func insist(ctx context.Context, over <-chan struct{}, try func(context.Context) error) error {
	backoff := newBackoff(20 * time.Millisecond)
	for {
		err := try(ctx)
		if f := (final{}); errors.As(err, &f) || !Passing(err) {
			return err
		}
		select {
		case <-over:
			return err
		case <-time.After(backoff.Next()):
		}
	}
}

type final struct{ error }

func (f final) Unwrap() error { return f.error }

// Final marks an error that a duty ends with, though it looks like one of a bad hour.
func Final(err error) error { return final{err} }

// Patient gives a deadline to a context that has none, for what is no use to wait for longer: the rest goes on without the caller.
func Patient(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeoutCause(ctx, patience, errImpatient)
}
