package httpapi

import (
	"context"
	"iter"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/budget"
)

// heartbeat is the longest silence on a stream.
const heartbeat = 10 * time.Second

// awaitEncoding waits for a turn to encode a large value, which JSON's escapes can make six times
// as long. The turn ends with the next write.
func awaitEncoding(ctx context.Context, value []byte) {
	if len(value) > budget.Small {
		budget.Convert(ctx)
	}
}

// follow sends the items of source, with heartbeats in between, until either side fails.
func follow[T any](ctx context.Context, c *call, source func(context.Context) iter.Seq2[T, error], send func(T) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var reading sync.WaitGroup
	defer reading.Wait()
	defer cancel(nil)
	// The source stays at an item until it is sent, because its next call releases the item's
	// bytes.
	items, sent := make(chan T), make(chan struct{}, 1)
	defer close(sent)
	reading.Go(func() {
		for item, err := range source(ctx) {
			if err != nil {
				cancel(err)
				return
			}
			select {
			case items <- item:
				<-sent
			case <-ctx.Done():
				return
			}
		}
	})
	for {
		var err error
		select {
		case item := <-items:
			err = send(item)
			sent <- struct{}{}
		case <-time.After(heartbeat):
			err = c.events.Comment("alive")
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
		if err != nil {
			return err
		}
	}
}
