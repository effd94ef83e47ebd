package waitqueue

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

const (
	// cleanupTime is how long a failed call waits for its cleanup before it returns.
	cleanupTime = 5 * time.Second
	// writeGrace is how long a call still waits for the response to a write after its context has
	// ended.
	writeGrace = 250 * time.Millisecond
	// lateTime limits how long to watch for a delayed request that recreates a key. It also limits
	// how long to retry deleting a key that does not end with its session.
	lateTime = 10 * time.Minute
)

// Leave deletes the key if it still belongs to p. It retries until ctx or the session ends, because
// a remaining key blocks every later waiter.
func (p *Waiter) Leave(ctx context.Context) error {
	s := p.cfg.Session
	retrying, cancel := Join(ctx, s)
	defer cancel()
	_, err := outcome.Retry(retrying, func() (struct{}, error) { return struct{}{}, p.remove(ctx) })
	return err
}

// remove makes one attempt to delete the waiter's key. A key that several calls share is deleted
// only if it still belongs to p. Other keys have names that are never reused, so they are deleted
// unconditionally.
func (p *Waiter) remove(ctx context.Context) error {
	c := p.cfg.Session.Client()
	// Only the first attempt can conclude that someone else deleted the key. A later attempt may be
	// seeing the effect of an earlier one.
	first := p.removals.Add(1) == 1
	if p.cfg.Shared {
		r, err := c.Txn(ctx, sdk.Txn{If: p.Guard(), Then: []sdk.Op{sdk.OpDelete(p.Key)}})
		if first && err == nil && !r.Succeeded {
			p.missing.Store(true)
		}
		return err
	}
	if p.doubts > 0 {
		return p.removeInDoubt(ctx, first)
	}
	r, err := c.Delete(ctx, p.Key)
	if first && err == nil && r.Deleted == 0 {
		p.missing.Store(true)
	}
	return err
}

// cleanUp deletes the waiter's key after a failed call. If that takes longer than cleanupTime, the
// deletion continues in the background. Otherwise the key would remain for as long as the session
// lives. A parked key even outlives the session, and a cluster that recovers from an outage extends
// its short lease, so it would block the queue for another ParkTTL.
func (p *Waiter) cleanUp(ctx context.Context) {
	s := p.cfg.Session
	short := p.parking.lease
	p.unpark()
	defer p.awaitRevocation()
	// While a call waits, its key may be attached to a short lease. If the key cannot be deleted,
	// stop renewing that lease so that the key expires, even if other waiters share the lease.
	letExpire := func() {
		if short != nil {
			short.retire()
		}
	}
	ownsKey := p.Rev != 0 && (!p.found || p.joined) || p.doubts > 0 && !p.cfg.Shared
	if !ownsKey {
		return
	}
	ctx = context.WithoutCancel(ctx)
	limit := cleanupTime
	var cancel context.CancelFunc
	switch {
	case p.cfg.Borrowed:
		ctx, cancel = context.WithTimeout(ctx, lateTime)
	case s.Err() != nil && !p.parked():
		return // no need to delete the key: it expires with the session's lease
	case p.parked():
		if s.Err() != nil {
			limit = writeGrace
		}
		ctx, cancel = outlive(ctx, s, letExpire)
	// Stop retrying soon, because a later call on the session may use the same key.
	case p.cfg.Shared:
		ctx, cancel = context.WithTimeout(ctx, cleanupTime)
	default:
		ctx, cancel = Join(ctx, s)
	}
	remove := p.remove
	if p.cfg.Shared {
		remove = (&withdrawal{place: p, begun: time.Now()}).try
	}
	done := make(chan struct{})
	finish := sync.OnceFunc(func() { close(done) })
	go func() {
		defer cancel()
		defer finish()
		for refused := false; ; {
			next := time.Now().Add(time.Second / 2)
			attempt, stop := context.WithTimeout(ctx, cleanupTime)
			err := remove(attempt)
			stop()
			if err == nil || errors.Is(err, sdk.ErrClosed) {
				return
			}
			if !sdk.IsTransient(err) {
				letExpire()
				// The error is permanent, such as a lost permission, so let the call return at
				// once. Keep trying to delete the key in the background, in case the permission is
				// granted again. The cluster has answered, so stop at the end of the session.
				finish()
				if p.parked() && !refused {
					defer context.AfterFunc(s.Context(), cancel)()
				}
				refused = true
			}
			if !retry.Sleep(ctx, time.Until(next)) {
				letExpire()
				return
			}
		}
	}()
	timeout := time.NewTimer(limit)
	defer timeout.Stop()
	select {
	case <-done:
	case <-timeout.C:
	}
}

// outlive returns a child of ctx that ends lateTime after the session. It calls overdue if the child
// is still in use writeGrace after the end of the session.
func outlive(ctx context.Context, s *sdk.Session, overdue func()) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(s.Context(), func() {
		defer cancel()
		if retry.Sleep(ctx, writeGrace) {
			overdue()
			retry.Sleep(ctx, lateTime-writeGrace)
		}
	})
	return ctx, func() {
		stop()
		cancel()
	}
}
