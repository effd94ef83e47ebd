package httpapi

import (
	"context"
	"encoding/json"
	"iter"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/budget"
)

const (
	// heartbeat is the longest silence on a stream.
	heartbeat = 10 * time.Second
	// writeTimeout ends the stream of a client that doesn't read.
	writeTimeout = 30 * time.Second
	stillThere   = ": alive\n\n"
)

func wantsEvents(q *http.Request) bool {
	return strings.Contains(q.Header.Get("Accept"), "text/event-stream")
}

// awaitEncoding waits for a turn to encode a large value, which JSON's escapes can make six times as
// long. The turn ends with the next write.
func awaitEncoding(ctx context.Context, value []byte) {
	if len(value) > budget.Small {
		budget.Convert(ctx)
	}
}

// event sends a server-sent event.
func (c *call) event(name, id string, data any) error {
	encoded, err := json.Marshal(data)
	if err != nil {
		return err
	}
	if id != "" {
		id = "id: " + id + "\n"
	}
	return c.write(slices.Concat([]byte("event: "+name+"\n"+id+"data: "), encoded, []byte("\n\n")))
}

func (c *call) write(lines []byte) error {
	if !c.streaming {
		c.streaming = true
		c.w.Header().Set("Content-Type", "text/event-stream")
		c.w.Header().Set("Cache-Control", "no-store")
		c.w.Header().Set("X-Accel-Buffering", "no")
	}
	control := http.NewResponseController(c.w)
	_ = control.SetWriteDeadline(time.Now().Add(writeTimeout)) // not every writer has deadlines
	if _, err := c.w.Write(lines); err != nil {
		return err
	}
	return control.Flush()
}

// follow sends what a recipe yields, with heartbeats in between, until either side fails.
func follow[T any](ctx context.Context, c *call, source func(context.Context) iter.Seq2[T, error], send func(T) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var reading sync.WaitGroup
	defer reading.Wait()
	defer cancel(nil)
	// The source stays at an item until it is sent, because its next call releases the item's bytes.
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
			err = c.write([]byte(stillThere))
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
		if err != nil {
			return err
		}
	}
}
