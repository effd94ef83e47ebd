package sdk

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/keyspace"
)

const (
	// revokeInterval is the delay between failed background revocations.
	revokeInterval = 250 * time.Millisecond
	// lateGrant is the delay before a second attempt to revoke a lease whose grant got no reply.
	// The second attempt is made only if the first found no lease. It is needed because the grant
	// may still commit during the delay.
	lateGrant = 7 * time.Second
)

// revocation is a pending request to revoke an abandoned lease.
type revocation struct {
	id  int64
	due time.Time // earliest time to revoke the lease
	// history, if set, is a context that ends when the cluster is restored or replaced. After that
	// the revocation must not be sent, because the ID may belong to a different lease.
	history context.Context
	// unconfirmed is set if the lease's grant may still be in flight.
	unconfirmed bool
	// missed is set once an attempt to revoke the lease has found no such lease. The attempt may
	// have arrived before the grant.
	missed bool
}

// revoker revokes abandoned leases in the background until the client is closed. Waiting for such a
// lease to expire is not enough: a cluster renews all leases when it recovers from an outage, so
// the lease would block other clients for another TTL. One goroutine runs while revocations are
// pending.
type revoker struct {
	revoke func(context.Context, int64) error
	log    *slog.Logger
	ctx    context.Context
	cancel context.CancelFunc
	wake   chan struct{}
	worker sync.WaitGroup

	mu struct {
		sync.Mutex
		pending map[int64]*revocation
		running bool
	}
}

func newRevoker(ctx context.Context, revoke func(context.Context, int64) error, log *slog.Logger) *revoker {
	r := &revoker{revoke: revoke, log: log, wake: make(chan struct{}, 1)}
	r.ctx, r.cancel = context.WithCancel(ctx)
	r.mu.pending = make(map[int64]*revocation)
	return r
}

// add schedules a revocation, replacing an earlier one of the same lease.
func (r *revoker) add(v revocation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ctx.Err() != nil {
		return
	}
	r.mu.pending[v.id] = &v
	if !r.mu.running {
		r.mu.running = true
		r.worker.Go(r.run)
	}
	chanutil.Signal(r.wake)
}

// remove withdraws a revocation that has not been sent yet.
func (r *revoker) remove(id int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.mu.pending, id)
	chanutil.Signal(r.wake)
}

// close waits for the background goroutine to end, and drops the pending revocations. If a lease's
// grant got no reply, close first makes one last attempt to revoke it, for at most a second. The
// caller of such a grant never learned the lease ID, so it cannot revoke the lease itself.
func (r *revoker) close() {
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()
	r.worker.Wait()

	r.mu.Lock()
	pending := r.mu.pending
	r.mu.pending = nil
	r.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), closeGrace)
	defer cancel()
	var last sync.WaitGroup
	for _, v := range pending {
		if v.unconfirmed {
			last.Go(func() { _ = r.revoke(ctx, v.id) }) // on failure, the lease expires
		}
	}
	last.Wait()
}

// maxRevocations is the number of revocations that are sent concurrently.
const maxRevocations = 32

// next returns the revocations that are due or, if there are none, the time until the next one is
// due. ok is false if none is pending, in which case the goroutine must end.
func (r *revoker) next() (due []*revocation, delay time.Duration, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.running = len(r.mu.pending) > 0 && r.ctx.Err() == nil
	delay = time.Hour
	for _, v := range r.mu.pending {
		if d := time.Until(v.due); d > 0 {
			delay = min(delay, d)
		} else if due = append(due, v); len(due) == maxRevocations {
			break
		}
	}
	return due, delay, r.mu.running
}

func (r *revoker) run() {
	for {
		due, delay, ok := r.next()
		if !ok {
			return
		}
		if len(due) == 0 {
			_ = wait(r.ctx, delay, r.wake)
			continue
		}
		var batch sync.WaitGroup
		for _, v := range due {
			batch.Go(func() { r.try(v) })
		}
		batch.Wait()
	}
}

// try makes one attempt to revoke a lease. It then either schedules another attempt or removes v
// from the pending revocations.
func (r *revoker) try(v *revocation) {
	var err error
	if v.history == nil || v.history.Err() == nil {
		err = r.revoke(r.ctx, v.id)
	}
	gone := errors.Is(err, ErrLeaseNotFound)
	if err != nil && !gone && !IsTransient(err) && r.ctx.Err() == nil {
		r.log.Warn("sdk: cannot revoke an abandoned lease; it will expire",
			"lease", keyspace.FormatLease(v.id), "error", err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.mu.pending[v.id] != v: // withdrawn or replaced meanwhile
	case IsTransient(err), r.ctx.Err() != nil:
		v.due = time.Now().Add(revokeInterval)
	case gone && v.unconfirmed && !v.missed:
		v.due, v.missed = time.Now().Add(lateGrant), true
	default:
		delete(r.mu.pending, v.id)
	}
}
