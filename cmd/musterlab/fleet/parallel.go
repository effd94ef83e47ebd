package fleet

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/testutil/cluster"
)

// startTimeout limits the wait for a process or a host to become ready.
const startTimeout = 5 * time.Minute

// poll calls try until it succeeds or the timeout has passed. Each call may take five seconds.
func poll(ctx context.Context, timeout, interval time.Duration, try func(context.Context) error) error {
	return cluster.Poll(ctx, timeout, interval, func() error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return try(ctx)
	})
}

// each calls do for all items, with at most atOnce calls in progress. It returns the first error,
// after which it starts no more calls.
func each[T any](ctx context.Context, items []T, atOnce int, do func(T) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var next atomic.Int64
	var wg sync.WaitGroup
	for range min(atOnce, len(items)) {
		wg.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(items)) && ctx.Err() == nil; i = next.Add(1) - 1 {
				if err := do(items[i]); err != nil {
					cancel(err)
				}
			}
		})
	}
	wg.Wait()
	return context.Cause(ctx)
}

// together runs functions concurrently, and returns the first error.
func together(ctx context.Context, do ...func() error) error {
	return each(ctx, do, len(do), func(f func() error) error { return f() })
}

// span returns the numbers in [from, to).
func span(from, to int) (list []int) {
	for n := from; n < to; n++ {
		list = append(list, n)
	}
	return list
}

func sleep(ctx context.Context, d time.Duration) error {
	retry.Sleep(ctx, d)
	return ctx.Err()
}
