package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/httpx"
	"github.com/musterhq/muster/internal/httpx/httpstatus"
	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// retryDelay is the delay between the attempts of a waiting request during an outage.
const retryDelay = 200 * time.Millisecond

// hold is the response to a successful acquisition or renewal.
type hold struct {
	Token    string `json:"token" doc:"The fencing token, as EPOCH.REVISION."`
	Revision int64  `json:"revision" doc:"The fencing token as a number. It increases with each holder."`
	Lease    string `json:"lease" doc:"The lease ID. Pass it in later requests to renew or release the resource."`
	TTL      int64  `json:"ttl" doc:"Seconds until the resource is released, unless the lease is renewed."`
	Key      string `json:"key,omitempty" doc:"The holder's key. To guard a transaction, compare the key's create revision with the revision field."`
}

func holdOf(token sdk.Token, lease sdk.Lease, key string) hold {
	return hold{token.String(), token.Revision, strconv.FormatInt(lease.ID, 16), int64(lease.TTL / time.Second), key}
}

func leaseOf(s *sdk.Session) sdk.Lease { return sdk.Lease{ID: s.Lease(), TTL: s.TTL()} }

type acquired struct {
	response any
	verify   func(context.Context) error
}

// grant creates a session on a new lease and calls acquire with that session. Afterwards the lease
// lasts as long as the client renews it or stays connected. During an outage, grant retries for as
// long as the request's "wait" parameter allows.
func (c *call) grant(ctx context.Context, acquire func(*sdk.Session) (acquired, error)) error {
	for {
		err := c.grantOnce(ctx, acquire)
		outage := sdk.IsTransient(err) || errors.Is(err, sdk.ErrSessionLost)
		deadline, limited := c.waitDeadline()
		if !outage || c.events.Started() || limited && time.Until(deadline) <= 0 || !retry.Sleep(ctx, retryDelay) {
			return err
		}
	}
}

func (c *call) waitDeadline() (deadline time.Time, limited bool) {
	return c.begun.Add(c.duration(wait)), c.duration(wait) >= 0
}

func (c *call) grantOnce(ctx context.Context, acquire func(*sdk.Session) (acquired, error)) error {
	endTurn := c.awaitTurn(ctx)
	defer endTurn()
	if err := context.Cause(ctx); err != nil {
		return err
	}
	s, err := sdk.NewSession(ctx, c.cfg.Client, sdk.WithTTL(c.duration(ttl)))
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(ctx, closeTimeout)
		defer cancel()
		_ = s.Close(ctx) // on failure, the revocation continues in the background
	}()
	got, err := acquire(s)
	if err != nil {
		return err
	}
	endTurn()
	// Renew the lease: waiting has used part of the TTL, but the response promises the full TTL.
	if _, err := c.cfg.Client.KeepAliveOnce(ctx, s.Lease()); err != nil {
		return err
	}
	if !httpx.WantsEvents(c.q) {
		s.Orphan()
		return c.respond(got.response, nil)
	}
	err = c.holdWhileConnected(ctx, s, got)
	if (c.q.Context().Err() == nil || c.stopping()) && !errors.Is(explain(err), errNotHeld) {
		// The hold has ended although the client did not release it. Keep the lease, because the
		// client may need the remaining TTL to stop its work.
		s.Orphan()
	}
	return err
}

// holdWhileConnected blocks until the connection closes, the session ends or the key is deleted.
func (c *call) holdWhileConnected(ctx context.Context, s *sdk.Session, got acquired) error {
	ctx, cancel := waitqueue.Join(ctx, s)
	defer cancel()
	deleted := make(chan error, 1)
	if h, ok := got.response.(hold); ok {
		go func() { deleted <- waitqueue.AwaitDeletion(ctx, c.cfg.Client, h.Key, h.Revision) }()
	}
	err := c.events.Event("acquired", "", got.response)
	got.response = nil // free the value of a claimed queue item, which may be large
	budget.Yield(ctx)
	for err == nil {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case err := <-deleted:
			return cmp.Or(context.Cause(ctx), err)
		case <-time.After(min(s.TTL()/3, heartbeat)):
		}
		if err = got.verify(ctx); err == nil {
			err = c.events.Comment("alive")
		} else if httpstatus.Of(err, statuses...) >= http.StatusTooManyRequests {
			// Ignore a transient error. If the store stays unreachable, the session expires and
			// ends the loop.
			err = nil
		}
	}
	return err
}

// await calls the function try, and lets it block for as long as the request's "wait" parameter
// allows. If the boolean argument of try is false, try must return errBusy instead of blocking.
func await[T any](ctx context.Context, c *call, try func(ctx context.Context, wait bool) (T, error)) (T, error) {
	ctx = waitqueue.WithParking(ctx)
	deadline, limited := c.waitDeadline()
	if !limited {
		return try(ctx, true)
	}
	waiting, stop := context.WithDeadline(ctx, deadline)
	defer stop()
	// Try once without blocking, so that even a very short wait acquires a free resource.
	first, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	got, busy := try(first, false)
	if !errors.Is(busy, errBusy) || waiting.Err() != nil {
		return got, busy
	}
	got, err := try(waiting, true)
	if err != nil && time.Until(deadline) <= 0 {
		err = busy
	}
	return got, err
}
