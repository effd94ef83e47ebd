package await

import (
	"context"
	"sync"

	"github.com/musterhq/muster/sdk"
)

// A Wait blocks until something happens or its context ends.
type Wait func(context.Context) error

// For returns a Wait that calls [Event].
func For(c *sdk.Client, key string, after int64, matches func(sdk.Event) bool, opts ...sdk.Option) Wait {
	return func(ctx context.Context) error { return Event(ctx, c, key, after, matches, opts...) }
}

// First runs the waits concurrently, and returns the result of the first that ends. It cancels the
// others and waits for them.
func First(ctx context.Context, waits ...Wait) error {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	results := make(chan error, len(waits))
	for _, wait := range waits {
		running.Go(func() { results <- wait(ctx) })
	}
	return <-results
}
