package httpapi

import (
	"context"
	"iter"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/budget"
)

// heartbeat is the maximum time between two writes to an event stream.
const heartbeat = 10 * time.Second

// awaitEncoding waits for a concurrency slot before a large value is encoded, because JSON escaping
// can make the value six times as long. The next write to the response releases the slot.
func awaitEncoding(ctx context.Context, value []byte) {
	if len(value) > budget.Small {
		budget.Convert(ctx)
	}
}

// follow calls the function "send" for each item that the source yields, and sends heartbeats in
// between. It returns when reading or sending fails.
func follow[T any](ctx context.Context, c *call, source func(context.Context) iter.Seq2[T, error], send func(T) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var reading sync.WaitGroup
	defer reading.Wait()
	defer cancel(nil)
	// Do not advance the source iterator until the current item has been sent, because advancing
	// releases that item's memory.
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
