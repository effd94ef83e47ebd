package recipes

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/sdk"
)

var (
	// errTryAgain marks a transient failure that an injected fault explains.
	errTryAgain = errors.New("try again")
	// errHoldGone represents status 404: the lease no longer holds the lock or item.
	errHoldGone = fmt.Errorf("%w: no longer held", errTryAgain)
	// errWaitOver means that the time given in a request's wait parameter has elapsed.
	errWaitOver = fmt.Errorf("the wait is over: %w", context.DeadlineExceeded)
)

// httpAnswer has the fields of all responses and events.
type httpAnswer struct {
	ID, Key, Lease     string
	Revision, TTL, Seq int64
}

func httpPath(kind, name string) string { return "/v1/" + kind + "s/" + url.PathEscape(name) }

// request sends a request to a random server and returns the body of a successful response. It
// reports a violation if the response has a status that no injected fault explains.
func (w *worker) request(ctx context.Context, method, path, body string, stream bool) (io.ReadCloser, error) {
	r, err := http.NewRequestWithContext(ctx, method, "http://"+w.HTTP[rand.IntN(len(w.HTTP))]+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if stream {
		r.Header.Set("Accept", "text/event-stream")
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		return nil, errors.Join(errTryAgain, err)
	}
	waited := strings.Contains(path, "wait=")
	if resp.StatusCode < 300 && (resp.StatusCode != http.StatusNoContent || !waited) {
		return resp.Body, nil
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body) // only for the message
	err = fmt.Errorf("%s %s: %s: %s", method, path, resp.Status, text)
	switch code := resp.StatusCode; {
	case waited && (code == http.StatusConflict || code == http.StatusNoContent):
		return nil, errWaitOver
	case code == http.StatusNotFound:
		return nil, errors.Join(errHoldGone, err)
	case code != http.StatusServiceUnavailable && code != http.StatusGatewayTimeout && code != http.StatusTooManyRequests:
		w.violation(w.Name, "%v", err)
	}
	return nil, errors.Join(errTryAgain, err)
}

func (w *worker) post(ctx context.Context, path, body string) (a httpAnswer, err error) {
	r, err := w.request(ctx, http.MethodPost, path, body, false)
	if err != nil {
		return a, err
	}
	defer r.Close()
	if err := json.NewDecoder(r).Decode(&a); err != nil {
		return a, errors.Join(errTryAgain, err)
	}
	return a, nil
}

// finish repeats a request that releases a lock, permit or item, until the request succeeds or the
// worker is no longer the holder.
func (w *worker) finish(method, path string) error {
	ctx, cancel := context.WithTimeout(context.Background(), harness.SettleTime)
	defer cancel()
	for {
		r, err := w.request(ctx, method, path, "", false)
		if err == nil {
			return r.Close()
		}
		if errors.Is(err, errHoldGone) || ctx.Err() != nil {
			return err
		}
		harness.Pause(20 * time.Millisecond)
	}
}

// nextEvent reads one server-sent event.
func nextEvent(lines *bufio.Scanner) (name, id string, a httpAnswer, err error) {
	for lines.Scan() {
		switch field, value, _ := strings.Cut(lines.Text(), ": "); field {
		case "event":
			name = value
		case "id":
			id = value
		case "data":
			if err := json.Unmarshal([]byte(value), &a); err != nil { // truncated event
				return name, id, a, errors.Join(errTryAgain, err)
			}
			return name, id, a, nil
		}
	}
	return name, id, a, errors.Join(errTryAgain, io.ErrUnexpectedEOF, lines.Err())
}

// acquireHTTP acquires a lock, permit or item. If byConnection is set, closing the returned stream
// releases it.
func (w *worker) acquireHTTP(ctx context.Context, path string, byConnection bool) (a httpAnswer, stream io.Closer, err error) {
	path += fmt.Sprintf("ttl=%d", int(w.callTTL().Seconds()))
	if !byConnection {
		if w.calm.Err() != nil {
			// Let the server time out the request; do not cancel it. A client that disconnects may
			// never learn that it was granted a lease. That lease would then remain until it
			// expires.
			deadline, _ := ctx.Deadline()
			path += fmt.Sprintf("&wait=%dms", max(time.Until(deadline).Milliseconds(), 0))
			ctx = context.WithoutCancel(ctx)
		}
		a, err = w.post(ctx, path, "")
		return a, nil, err
	}
	body, err := w.request(ctx, http.MethodPost, path, "", true)
	if err != nil {
		return a, nil, err
	}
	name, _, a, err := nextEvent(bufio.NewScanner(body))
	if err == nil && name != "acquired" {
		err = fmt.Errorf("%w: event %q", errTryAgain, name)
	}
	if err != nil {
		return a, nil, errors.Join(err, body.Close())
	}
	return a, body, nil
}

// httpHold is a lock, leadership or permit that is held with a lease. The hold ends one TTL after
// the last successful renewal request was sent.
type httpHold struct {
	httpAnswer
	ctx context.Context
}

func (h httpHold) Context() context.Context { return punctual{h.ctx} }
func (h httpHold) Token() sdk.Token         { return sdk.Token{Revision: h.Revision} }
func (h httpHold) Guard() []sdk.Cmp         { return []sdk.Cmp{sdk.CmpCreate(h.Key, "=", h.Revision)} }

// punctual is a context whose Err method compares the deadline with the clock, because timers fire
// late in a process that was suspended.
type punctual struct{ context.Context }

func (p punctual) Err() error {
	if isOver(p.Context) {
		return context.DeadlineExceeded
	}
	return nil
}

// holdHTTP acquires, uses and releases the worker's lock, election or semaphore once, over HTTP.
func (w *worker) holdHTTP(ctx context.Context, who string, _ bool) error {
	path, query := httpPath(w.Recipe, w.Line), "?"
	if w.Recipe == "semaphore" {
		query = fmt.Sprintf("?limit=%d&", recipePermits)
	}
	a, stream, err := w.acquireHTTP(ctx, path+query, rand.IntN(2) == 0)
	if err != nil {
		return err
	}
	if stream != nil {
		// If the connection breaks, the server releases the lock or permit before the client can
		// notice. Only the transaction's guard then protects this write, which checkHistory
		// verifies.
		r, err := w.client.Txn(ctx, sdk.Txn{
			If:   httpHold{httpAnswer: a}.Guard(),
			Then: []sdk.Op{sdk.OpPut(guardedKey(w.Line), fmt.Appendf(nil, "%d %s", a.Revision, who))},
		})
		if err == nil && r.Succeeded {
			w.report(recipeEvent{Event: "wrote", Who: who, At: clock(), Token: a.Revision})
		}
		return errors.Join(err, stream.Close())
	}
	holding, cancel := context.WithTimeout(context.Background(), time.Duration(a.TTL)*time.Second)
	defer cancel()
	_, err = w.post(holding, path+"/renew?lease="+a.Lease, "")
	if err == nil && !isOver(holding) {
		lease, err := strconv.ParseInt(a.Lease, 16, 64)
		if err != nil {
			w.violation(who, "lease of %+v: %v", a, err)
		}
		w.use(httpHold{a, holding}, who, lease, w.Recipe != "semaphore")
	}
	return errors.Join(err, w.finish(http.MethodDelete, path+"?lease="+a.Lease))
}

// jobHTTP returns a turn that puts an item in the queue over HTTP and then completes an item, which
// may be another client's.
func (w *worker) jobHTTP() turn {
	path, n := httpPath("queue", queueKey), 0
	return func(ctx context.Context, who string, _ bool) error {
		n++
		called := clock()
		// Once the faults have stopped, the put must not be canceled. Only the claim request below
		// may be abandoned.
		putting := harness.Either(w.calm.Err() == nil, ctx, context.WithoutCancel(ctx))
		a, err := w.post(putting, path+"/items", fmt.Sprintf("%s-%d", who, n))
		if err != nil {
			return err
		}
		w.report(recipeEvent{Event: "put", Who: who, At: called, Item: a.ID})
		a, stream, err := w.acquireHTTP(ctx, path+"/claim?max_attempts=0&", rand.IntN(2) == 0)
		if err != nil {
			return err
		}
		if stream != nil {
			defer stream.Close()
		}
		w.report(recipeEvent{Event: "claimed", Who: who, At: clock(), Item: a.ID})
		item := path + "/items/" + url.PathEscape(a.ID)
		if rand.IntN(10) == 0 {
			return w.finish(http.MethodPost, item+"/nack?max_attempts=0&lease="+a.Lease)
		}
		err = w.finish(http.MethodPost, item+"/ack?lease="+a.Lease)
		w.report(recipeEvent{
			Event: harness.Either(err == nil, "done", "perhaps done"), Who: who, At: clock(), Item: a.ID,
		})
		return err
	}
}

func (w *worker) publishHTTP() turn {
	n := 0
	return func(ctx context.Context, who string, _ bool) error {
		n++
		value := fmt.Sprintf("%s-%d", who, n)
		a, err := w.post(ctx, httpPath("topic", topicKey), value)
		if err == nil {
			w.report(recipeEvent{Event: "published", Who: who, At: clock(), Token: a.Seq, Item: value})
			harness.Pause(rand.N(20 * time.Millisecond))
		}
		return err
	}
}

// listenHTTP checks that a subscriber that keeps resuming gets every message once and in order.
func (w *worker) listenHTTP(ctx context.Context) {
	from, last := "oldest", int64(0)
	subscribe := func() {
		ctx, cancel := context.WithTimeout(ctx, rand.N(3*time.Second))
		defer cancel()
		body, err := w.request(ctx, http.MethodGet, httpPath("topic", topicKey)+"?from="+url.QueryEscape(from), "", true)
		if err != nil {
			return
		}
		defer body.Close()
		for lines := bufio.NewScanner(body); ; {
			name, id, m, err := nextEvent(lines)
			if err != nil {
				return
			}
			if name != "message" && name != "gap" {
				continue
			}
			if name == "gap" || m.Seq != last+1 {
				w.violation(w.Name, "%s %d follows message %d", name, m.Seq, last)
			}
			from, last = id, m.Seq
		}
	}
	for ctx.Err() == nil {
		subscribe()
		harness.Pause(5 * time.Millisecond)
	}
}
