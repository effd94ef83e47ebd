package httpapi

import (
	"context"
	"iter"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/limit/budget"
)

const (
	// maxSilence is the maximum time between two writes to an event stream.
	maxSilence = 10 * time.Second
	// openDelay is how long the first heartbeat waits for the store's first answer. Until the
	// stream opens, an error such as a missing permission can still have its own HTTP status.
	openDelay = 500 * time.Millisecond
)

// heartbeatInterval returns the time between the heartbeats of a waiter or holder.
func heartbeatInterval(ttl time.Duration) time.Duration { return min(ttl/3, maxSilence) }

// heartbeats keeps the stream of a waiting request open. Nothing else may use the response until
// stop has returned. The methods of a nil *heartbeats do nothing.
type heartbeats struct {
	due     *time.Timer
	cancel  context.CancelFunc
	writing sync.WaitGroup
}

func startHeartbeats(ctx context.Context, events *httpx.EventStream, interval time.Duration) *heartbeats {
	ctx, cancel := context.WithCancel(ctx)
	h := &heartbeats{due: time.NewTimer(openDelay), cancel: cancel}
	h.writing.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-h.due.C:
			}
			if events.Comment("waiting") != nil {
				return // net/http cancels a request whose write has failed
			}
			h.due.Reset(interval)
		}
	})
	return h
}

func (h *heartbeats) sendNow() {
	if h != nil {
		h.due.Reset(0)
	}
}

// stop may be called more than once.
func (h *heartbeats) stop() {
	if h != nil {
		h.cancel()
		h.writing.Wait()
	}
}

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
		case <-time.After(maxSilence):
			err = c.events.Comment("alive")
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
		if err != nil {
			return err
		}
	}
}
