package registrar

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

// ErrStoreAway means that Drain gave up because the store did not respond.
var ErrStoreAway = errors.New("the store is not responding")

const (
	// storeTimeout is how long Drain and Close wait for an unresponsive store. Close uses
	// shortStoreTimeout if Drain has already timed out.
	storeTimeout      = 3 * time.Second
	shortStoreTimeout = 500 * time.Millisecond
)

// Drain takes the instances out of traffic. It stores them as DRAINING, so that DNS and watchers
// omit them, and then waits for the configured delay. The drain.timeout setting limits the wait for
// the write. If the store does not respond at all, Drain returns [ErrStoreAway] after a few
// seconds. If ctx is done, Drain returns immediately and the instances stay draining.
func (r *Registrar) Drain(ctx context.Context) error {
	r.mu.Lock()
	if r.mu.closed {
		r.mu.Unlock()
		return ErrClosed
	}
	delay, timeout := *r.mu.cfg.Drain.Delay, r.mu.cfg.Drain.Timeout
	if r.mu.drained == nil {
		r.mu.drained = make(chan struct{})
	}
	r.mu.draining = true
	drained, hadInstances := r.mu.drained, len(r.mu.status.Registered) > 0
	idle := r.mu.spare && len(r.mu.defs) == 0
	r.mu.Unlock()
	r.wakeReconciler()
	if idle {
		return nil // do not wait for a renewal of the spare lease, which an outage would delay
	}
	if err := r.awaitDrained(ctx, drained, timeout); err != nil {
		return err
	}
	if !hadInstances && len(r.Status().Registered) == 0 && !r.reconciler.removedEarlier.Swap(false) {
		return nil // no delay is needed, because no instance was receiving traffic
	}
	if !retry.Sleep(ctx, delay) {
		return ctx.Err()
	}
	return nil
}

// Undrain cancels a drain. The instances receive traffic again if their checks pass.
func (r *Registrar) Undrain() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.draining, r.mu.away = false, false
	r.wakeReconciler()
}

// awaitDrained waits until the drain is stored, the timeout passes or the store stops responding.
func (r *Registrar) awaitDrained(ctx context.Context, drained <-chan struct{}, timeout time.Duration) error {
	began := time.Now()
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("could not record the draining state in the store within %v: %w", timeout, context.DeadlineExceeded))
	defer cancel()
	for {
		remaining := time.Until(began.Add(storeTimeout))
		if lastContact := time.Unix(0, r.reconciler.lease.lastContact.Load()); lastContact.After(began) {
			remaining = time.Until(lastContact.Add(storeTimeout))
		}
		if remaining <= 0 {
			r.mu.Lock()
			r.mu.away = true
			r.mu.Unlock()
			return ErrStoreAway
		}
		select {
		case <-drained:
			return nil
		case <-time.After(remaining):
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-r.ended:
			return ErrClosed
		}
	}
}
