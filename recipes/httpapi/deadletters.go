package httpapi

import (
	"context"
	"iter"
	"net/http"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/recipes/queue"
)

const (
	// maxPreview is the number of bytes of an item's value or reason that a list shows.
	maxPreview = 4 << 10
	// maxPageBytes bounds the total size of the previews in one response.
	maxPageBytes = 128 << 10
	// maxRetryIDs is the number of IDs that one request may name. It is also the size of the
	// batches in which all dead letters are retried.
	maxRetryIDs = 100
)

type deadLetter struct {
	ID       string    `json:"id"`
	Attempts int       `json:"attempts"`
	Reason   string    `json:"reason" doc:"The reason for the last failure."`
	Put      time.Time `json:"put" doc:"When the item was added, by the producer's clock."`
	Size     int       `json:"size" doc:"The size of the whole value in bytes. The response includes at most its first 4 KiB."`
	payload
}

type deadLetters struct {
	Items []deadLetter `json:"items"`
	Next  string       `json:"next,omitempty" doc:"Set if there are more dead letters. Pass it as the parameter after."`
}

type retryRequest struct {
	IDs []string `json:"ids,omitempty" doc:"The dead letters to retry, at most 100. Unknown IDs are ignored."`
	All bool     `json:"all,omitempty" doc:"Retry all dead letters."`
}

type retryResult struct {
	Retried int  `json:"retried"`
	More    bool `json:"more,omitempty" doc:"Set if there was not enough time to retry all dead letters. Repeat the request."`
}

func (c *call) listDead(ctx context.Context) (err error) {
	page := deadLetters{Items: []deadLetter{}}
	page.Next, err = c.readPage(c.queue().DeadAfter(ctx, c.query.Get(after.name)),
		func(_ queue.Entry, preview deadLetter) { page.Items = append(page.Items, preview) })
	return c.respond(page, err)
}

// readPage passes to add the entries that fit into one response. If more follow, it returns the ID
// of the last one that it has passed.
func (c *call) readPage(entries iter.Seq2[queue.Entry, error], add func(queue.Entry, deadLetter)) (string, error) {
	n, size, last := 0, 0, ""
	for e, err := range entries {
		if err != nil {
			return "", err
		}
		if n == int(c.numbers[pageLimit]) || size >= maxPageBytes {
			return last, nil
		}

		value, reason := clip.Bytes(e.Value, maxPreview), clip.Bytes([]byte(e.Reason), maxPreview)
		n, size, last = n+1, size+len(value)+len(reason), e.ID
		add(e, deadLetter{e.ID, e.Attempts, string(reason), e.Put.UTC(), len(e.Value), payloadOf(value)})
	}
	return "", nil
}

func (c *call) retryDead(ctx context.Context) error {
	var r retryRequest
	if err := httpx.DecodeJSON(c.body, &r); err != nil {
		return err
	}
	switch {
	case r.All == (len(r.IDs) > 0):
		return httpx.Errorf(http.StatusBadRequest, `send either {"ids": ["ID", …]} or {"all": true}`)
	case len(r.IDs) > maxRetryIDs:
		return httpx.Errorf(http.StatusBadRequest, "a request may name at most %d IDs: split it", maxRetryIDs)
	case r.All:
		return c.respond(c.retryAll(ctx))
	}
	for _, id := range r.IDs {
		if id == "" || len(id) > maxText || strings.Contains(id, "/") {
			return httpx.Errorf(http.StatusBadRequest, "%.100q is not an item ID: use the IDs from the list of dead letters", id)
		}
	}
	n, err := c.queue().Replay(ctx, r.IDs...)
	return c.respond(retryResult{Retried: n}, err)
}

// retryAll retries dead letters in the order of their IDs, so an item that fails again meanwhile is
// not retried twice. It stops early enough to respond before the request times out.
func (c *call) retryAll(ctx context.Context) (result retryResult, err error) {
	q := c.queue()
	var batch []string
	retryBatch := func() error {
		n, err := q.Replay(ctx, batch...)
		result.Retried, batch = result.Retried+n, nil
		return err
	}
	for e, err := range q.Dead(ctx) {
		if err != nil {
			return result, err
		}
		if len(batch) == maxRetryIDs {
			if err := retryBatch(); err != nil {
				return result, err
			}
			if result.More = time.Since(c.begun) > callTimeout/3; result.More {
				return result, nil
			}
		}
		batch = append(batch, e.ID)
	}
	if len(batch) > 0 { // Replay treats an empty list as all dead letters
		err = retryBatch()
	}
	return result, err
}
