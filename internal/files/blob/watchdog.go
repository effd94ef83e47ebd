package blob

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
)

// ErrStalled means that a call was abandoned because it made no progress.
var ErrStalled = errors.New("no progress")

// A watchdog cancels a context with [ErrStalled] unless it is fed regularly.
type watchdog struct {
	timeout time.Duration
	timer   *time.Timer
	cancel  context.CancelCauseFunc
}

func startWatchdog(ctx context.Context, timeout time.Duration) (context.Context, *watchdog) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(timeout, func() { cancel(fmt.Errorf("%w for %v", ErrStalled, timeout)) })
	return ctx, &watchdog{timeout, timer, cancel}
}

// feed records progress.
func (w *watchdog) feed() { w.timer.Reset(w.timeout) }

// allowFlush records progress, and allows extra time for the storage to make size bytes durable,
// which shows no progress. It assumes 8 MiB per second.
func (w *watchdog) allowFlush(size int64) {
	w.timer.Reset(w.timeout + time.Duration(size>>23)*time.Second)
}

// pause suspends the watchdog until it is next fed.
func (w *watchdog) pause() { w.timer.Stop() }

// stop cancels the context.
func (w *watchdog) stop() {
	w.timer.Stop()
	w.cancel(nil)
}

// maxCalls bounds the threads that abandoned calls of one store can block.
const maxCalls = 32

// A caller runs functions that cannot be interrupted, such as system calls on a network file system.
type caller struct {
	timeout time.Duration
	running chan struct{} // holds a token for each running function
}

func newCaller(timeout time.Duration) caller { return caller{timeout, make(chan struct{}, maxCalls)} }

// call runs do in another goroutine, and abandons it if it stalls or ctx is done.
func (c caller) call(ctx context.Context, do func(context.Context, *watchdog) error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	ctx, dog := startWatchdog(ctx, c.timeout)
	defer dog.stop()
	if !chanutil.Acquire(ctx, c.running) {
		return context.Cause(ctx)
	}
	done := make(chan error, 1)
	go func() {
		defer func() { <-c.running }()
		done <- do(ctx, dog)
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// A loan lends the caller's reader to goroutines that may outlive a Put.
type loan struct {
	mu sync.Mutex
	r  io.ReaderAt // nil after end
}

func (l *loan) ReadAt(p []byte, off int64) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.r == nil {
		return 0, context.Canceled
	}
	return l.r.ReadAt(p, off)
}

// end makes further reads fail.
func (l *loan) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.r = nil
}

// A progressReader calls progress after each read that returns data.
type progressReader struct {
	io.Reader
	progress func()
}

func (r progressReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if n > 0 {
		r.progress()
	}
	return n, err
}
