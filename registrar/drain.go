package registrar

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/retry"
)

// ErrStoreAway: nothing was heard of the store for so long that leaving went on without it.
var ErrStoreAway = errors.New("the store doesn't answer")

const (
	// storeSilence is how long somebody who leaves waits for a store that says nothing, awaySilence once it has been
	// silent for that long.
	storeSilence = 3 * time.Second
	awaySilence  = 500 * time.Millisecond
)

// Drain takes the instances out of traffic: they are stored as DRAINING, so that DNS and watchers leave them out, and
// Drain returns after the configured delay from then. It waits no longer than drain.timeout for the store, and a few
// seconds if nothing is heard of it (ErrStoreAway). If ctx ends it returns at once; the instances stay draining.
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
	drained, served := r.mu.drained, len(r.mu.status.Registered) > 0
	r.mu.Unlock()
	r.poke()
	if err := r.awaitDrained(ctx, drained, timeout); err != nil {
		return err
	}
	if !served && len(r.Status().Registered) == 0 && !r.agent.removedEarlier.Swap(false) {
		return nil // nobody was sent here
	}
	if !retry.Sleep(ctx, delay) {
		return ctx.Err()
	}
	return nil
}

// Undrain ends a Drain: the instances get traffic again as their checks allow.
func (r *Registrar) Undrain() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.draining, r.mu.away = false, false
	r.poke()
}

// awaitDrained waits until draining is stored, as long as there is hope.
func (r *Registrar) awaitDrained(ctx context.Context, drained <-chan struct{}, timeout time.Duration) error {
	began := time.Now()
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("draining was not stored within %v: %w", timeout, context.DeadlineExceeded))
	defer cancel()
	for {
		hope := time.Until(began.Add(storeSilence))
		if heard := time.Unix(0, r.agent.heard.Load()); heard.After(began) {
			hope = time.Until(heard.Add(storeSilence))
		}
		if hope <= 0 {
			r.mu.Lock()
			r.mu.away = true
			r.mu.Unlock()
			return ErrStoreAway
		}
		timer := time.NewTimer(hope)
		select {
		case <-drained:
			timer.Stop()
			return nil
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return context.Cause(ctx)
		case <-r.ended:
			timer.Stop()
			return ErrClosed
		}
	}
}
