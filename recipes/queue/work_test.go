package queue_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// pool is a running call of Work.
type pool struct {
	stop context.CancelFunc
	done chan error

	mu       sync.Mutex
	handled  []*queue.Item
	reported []error
}

func (r *rig) work(workers int, handle func(context.Context, *queue.Item) error, opts ...queue.WorkOption) *pool {
	ctx, stop := context.WithCancel(r.Context())
	p := &pool{stop: stop, done: make(chan error, 1)}
	opts = append(opts, queue.WithErrorHandler(func(err error) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.reported = append(p.reported, err)
	}))
	go func() {
		defer close(p.done)
		p.done <- queue.Work(ctx, r.mine, workers, func(ctx context.Context, item *queue.Item) error {
			p.mu.Lock()
			p.handled = append(p.handled, item)
			p.mu.Unlock()
			return handle(ctx, item)
		}, opts...)
	}()
	r.Cleanup(func() { <-p.done })
	synctest.Wait()
	return p
}

func (p *pool) results() (handled string, reported error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return show(p.handled), errors.Join(p.reported...)
}

func (r *rig) leases() int {
	all, err := r.store.Leases(r.Context())
	r.is(err, nil)
	return len(all)
}

func TestWork(t *testing.T) {
	succeed := func(context.Context, *queue.Item) error { return nil }
	run(t, "acks all items and leaves no key or lease", func(r *rig) {
		p := r.work(8, succeed)
		r.put(strings.Repeat("a", 100))
		pass(moment)
		p.stop()
		r.is(<-p.done, nil)
		handled, reported := p.results()
		r.equal(handled, strings.Repeat("a1", 100))
		r.is(reported, nil)
		r.equal(len(r.keys("q")), 0)
		r.equal(r.leases(), 0)
	})
	run(t, "retries errors and panics after a delay, up to the limit", func(r *rig) {
		broken := errors.New("broken")
		p := r.work(1, func(_ context.Context, item *queue.Item) error {
			if item.Attempt == 1 {
				return broken
			}
			panic("oops")
		}, queue.WithRetryDelay(func(int) time.Duration { return time.Minute }))
		r.put("a")
		pass(59 * time.Second)
		handled, _ := p.results()
		r.equal(handled, "a1")
		pass(5 * time.Second)
		r.lists(r.other.Dead(r.Context()), "a2panic: oops")
		_, reported := p.results()
		r.is(reported, broken)
		r.equal(strings.Contains(reported.Error(), "work_test.go"), true)
	}, queue.WithMaxAttempts(2))
	run(t, "ignores an item that the handler has nacked", func(r *rig) {
		p := r.work(1, func(ctx context.Context, item *queue.Item) error { return item.Nack(ctx, time.Hour, "later") })
		r.put("a")
		pass(moment)
		_, reported := p.results()
		r.is(reported, nil)
		r.equal(len(r.keys("q/held/time/")), 1)
	})
	run(t, "lets handlers finish within the grace period, and returns the other items", func(r *rig) {
		r.put("abc")
		p := r.work(1, func(context.Context, *queue.Item) error { <-time.After(time.Second); return nil })
		p.stop()
		r.is(<-p.done, nil)
		r.ready("b0c0")
		p = r.work(1, func(ctx context.Context, _ *queue.Item) error { <-ctx.Done(); return ctx.Err() }, queue.WithGracePeriod(time.Minute))
		pass(2 * time.Minute)
		began := time.Now()
		p.stop()
		r.is(<-p.done, nil)
		r.equal(time.Since(began).Round(time.Second), time.Minute)
		r.ready("b0c0")
	})
	run(t, "ends the handler's context and continues when the session is lost", func(r *rig) {
		p := r.work(1, func(ctx context.Context, item *queue.Item) error {
			if item.Attempt == 1 {
				<-ctx.Done()
			}
			return context.Cause(ctx)
		})
		r.put("a")
		pass(moment)
		r.is(r.store.Revoke(r.Context(), r.keys("q/marks/")[0].Lease), nil)
		pass(10 * time.Second)
		handled, reported := p.results()
		r.equal(handled, "a1a2")
		r.is(reported, sdk.ErrSessionLost)
	})
	run(t, "continues beside a handler that ignores its context", func(r *rig) {
		unblock := make(chan struct{})
		p := r.work(2, func(_ context.Context, item *queue.Item) error {
			if item.Attempt == 1 {
				<-unblock
			}
			return nil
		})
		r.put("a")
		pass(moment)
		r.is(r.store.Revoke(r.Context(), r.keys("q/marks/")[0].Lease), nil)
		pass(10 * time.Second)
		r.put("bc")
		pass(moment)
		handled, _ := p.results()
		r.equal(handled, "a1a2b1") // both workers are busy
		close(unblock)
		pass(moment)
		handled, _ = p.results()
		r.equal(handled, "a1a2b1c1")
	})
	run(t, "starts while members refuse all calls", func(r *rig) {
		r.At("LeaseGrant", slices.Repeat([]recipetest.Fault{recipetest.Busy}, 30)...)
		p := r.work(1, succeed)
		r.put("a")
		pass(time.Minute)
		handled, _ := p.results()
		r.equal(handled, "a1")
	})
	run(t, "returns permanent errors at once", func(r *rig) {
		r.At("put q/marks/", recipetest.Deny)
		r.is(<-r.work(1, succeed).done, sdk.ErrPermissionDenied)
		r.is(<-r.work(0, succeed).done, sdk.ErrInvalid)
	})
}
