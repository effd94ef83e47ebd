package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// retryDelay is the delay between the attempts of a waiting request during an outage.
const retryDelay = 200 * time.Millisecond

// maxStreamSafety limits safe_for on a stream, whatever the TTL. The server releases the resource
// when it gives up on the connection, which it may do after budget.StallTime. A client that has been
// cut off must have stopped by then.
const maxStreamSafety = budget.StallTime - 5*time.Second

// hold is the response to a successful acquisition or renewal.
type hold struct {
	Token    string  `json:"token" doc:"The fencing token, as EPOCH.REVISION."`
	Revision int64   `json:"revision" doc:"The fencing token as a number. It increases with each holder."`
	Lease    string  `json:"lease" doc:"The lease ID. Pass it in later requests to renew or release the resource."`
	TTL      int64   `json:"ttl" doc:"Seconds until the resource is released, unless the lease is renewed."`
	SafeFor  float64 `json:"safe_for" doc:"Seconds for which it is safe to act as the holder. Count from when the request was sent or, on an event stream, from the last data received."`
	Key      string  `json:"key,omitempty" doc:"The holder's key. To guard a transaction, compare the key's create revision with the revision field."`
}

func holdOf(token sdk.Token, lease sdk.Lease, key string) *hold {
	return &hold{Token: token.String(), Revision: token.Revision, Lease: strconv.FormatInt(lease.ID, 16), TTL: int64(lease.TTL / time.Second), Key: key}
}

// setSafeFor sets SafeFor for a lease whose renewal was sent at the given time or later. It leaves
// a tenth of the TTL for clock drift, for the response's delivery and for stopping the work.
func (h *hold) setSafeFor(renewed time.Time, stream bool) {
	ttl := time.Duration(h.TTL) * time.Second
	safe := max(0, ttl-ttl/10-time.Since(renewed))
	if stream {
		safe = min(safe, ttl/2, maxStreamSafety) // each heartbeat promises this time again
	}
	h.SafeFor = float64(safe.Milliseconds()) / 1000
}

// respondRenewed answers a request that has renewed the lease of h.
func (c *call) respondRenewed(h *hold, err error) error {
	h.setSafeFor(c.begun, false)
	return c.respond(h, err)
}

func leaseOf(s *sdk.Session) sdk.Lease { return sdk.Lease{ID: s.Lease(), TTL: s.TTL()} }

type acquired struct {
	response interface{ setSafeFor(time.Time, bool) } // a *hold or a *claimedItem
	verify   func(context.Context) error
	abandon  func(context.Context) // if set, called when the client closes its stream
}

// grant creates a session on a new lease and calls acquire with that session. Afterwards the lease
// lasts as long as the client renews it or stays connected. During an outage, grant retries for as
// long as the request's "wait" parameter allows.
func (c *call) grant(ctx context.Context, acquire func(*sdk.Session) (acquired, error)) error {
	if c.wantsHeartbeats() && c.duration(wait) != 0 {
		c.waiting = startHeartbeats(ctx, &c.events, heartbeatInterval(c.duration(ttl)))
		defer c.waiting.stop()
	}
	for {
		err := c.grantOnce(ctx, acquire)
		outage := sdk.IsTransient(err) || errors.Is(err, sdk.ErrSessionLost)
		deadline, limited := c.waitDeadline()
		if !outage || c.granted || limited && time.Until(deadline) <= 0 || !retry.Sleep(ctx, retryDelay) {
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
	renewed := time.Now()
	if _, err := c.cfg.Client.KeepAliveOnce(ctx, s.Lease()); err != nil {
		return err
	}
	c.waiting.stop()
	c.granted = true
	got.response.setSafeFor(renewed, httpx.WantsEvents(c.q))
	if !httpx.WantsEvents(c.q) {
		s.Orphan()
		return c.respond(got.response, nil)
	}
	err = c.holdWhileConnected(ctx, s, got)
	if (c.q.Context().Err() == nil || c.stopping()) && (s.Err() != nil || !errors.Is(explain(err), errNotHeld)) {
		// The hold has ended although the client did not release it. Keep the lease, because the
		// client may need the remaining TTL to stop its work.
		s.Orphan()
	} else if got.abandon != nil {
		got.abandon(ctx)
	}
	return err
}

// holdWhileConnected blocks until the connection closes, the session ends or the key is deleted.
func (c *call) holdWhileConnected(ctx context.Context, s *sdk.Session, got acquired) error {
	ctx, cancel := waitqueue.Join(ctx, s)
	defer cancel()
	deleted := make(chan error, 1)
	if h, ok := got.response.(*hold); ok {
		go func() { deleted <- waitqueue.AwaitDeletion(ctx, c.cfg.Client, h.Key, h.Revision) }()
	}
	err := c.events.Event("acquired", "", got.response)
	got.response = nil // free the value of a claimed queue item, which may be large
	budget.Yield(ctx)
	interval := heartbeatInterval(s.TTL())
	for delay := interval; err == nil; {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case err := <-deleted:
			return cmp.Or(context.Cause(ctx), err)
		case <-time.After(delay):
		}
		delay = interval
		switch err = got.verify(ctx); {
		case err == nil && time.Until(s.Deadline()) < s.TTL()/2:
			// A heartbeat lets the client act for up to half of the TTL. The key exists, but the
			// lease may not last that long, so stay silent until a renewal succeeds.
			delay = interval / 10
		case err == nil:
			err = c.events.Comment("alive")
		case httpstatus.Of(err, statuses...) >= http.StatusTooManyRequests:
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
	deadline, limited := c.waitDeadline()
	if !limited {
		if c.waiting != nil {
			// Let the store check the request before the stream opens.
			if got, err := try(ctx, false); !errors.Is(err, errBusy) {
				return got, err
			}
			c.waiting.sendNow()
		}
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
	c.waiting.sendNow()
	got, err := try(waiting, true)
	if err != nil && time.Until(deadline) <= 0 {
		err = busy
	}
	return got, err
}
