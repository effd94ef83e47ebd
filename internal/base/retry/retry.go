// Package retry provides exponential backoff, and a sleep and a ticker that a context can
// interrupt.
package retry

import (
	"context"
	"iter"
	"math"
	"math/rand/v2"
	"time"
)

// Backoff computes delays that double from First up to Max. It is not safe for concurrent use. Only
// Wait uses the clock, so deterministic simulations can use a Backoff if they leave Jitter at zero
// or set Rand.
type Backoff struct {
	// First and Max are the first and the longest delay. Both must be positive.
	First, Max time.Duration
	// Jitter is the largest fraction, from 0 to 1, by which a delay is randomly shortened. It keeps
	// clients that failed together from retrying together.
	Jitter float64
	// Rand returns a number in [0, 1]. If it is nil, [rand.Float64] is used.
	Rand func() float64

	next time.Duration // the next delay, before the limits and jitter are applied
}

// Jittered returns a Backoff whose delays are randomly shortened by up to a half. Use it for
// retries over the network.
func Jittered(first, limit time.Duration) Backoff {
	return Backoff{First: first, Max: limit, Jitter: 0.5}
}

// Delay returns the delay before retry n, counted from 0, for callers that count failures
// themselves. A negative n is treated as 0.
func (b Backoff) Delay(n int) time.Duration {
	d := b.Max
	// shift Max right, because shifting First left could overflow
	if n = max(n, 0); b.First <= b.Max>>n {
		d = b.First << n
	}
	return b.jitter(d)
}

func (b Backoff) jitter(d time.Duration) time.Duration {
	if b.Jitter == 0 {
		return d
	}
	random := b.Rand
	if random == nil {
		random = rand.Float64
	}
	return d - time.Duration(float64(d)*b.Jitter*(1-random()))
}

// Next returns the next delay.
func (b *Backoff) Next() time.Duration {
	d := min(max(b.next, b.First), b.Max)
	b.next = d + min(d, math.MaxInt64-d)
	return b.jitter(d)
}

// Raise makes the next delay at least d, but no longer than Max. Later delays double from there.
func (b *Backoff) Raise(d time.Duration) { b.next = max(b.next, d) }

// Reset makes the delays start again from First. Call it after a success.
func (b *Backoff) Reset() { b.next = 0 }

// Wait sleeps for the next delay and reports whether ctx is still active.
func (b *Backoff) Wait(ctx context.Context) bool { return Sleep(ctx, b.Next()) }

// Sleep waits until d has passed or ctx is done, and reports whether ctx is still active.
func Sleep(ctx context.Context, d time.Duration) bool {
	if d > 0 {
		select {
		case <-time.After(d):
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// Ticks yields the ticks of a [time.Ticker] until ctx is done.
func Ticks(ctx context.Context, period time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		ticker := time.NewTicker(period)
		defer ticker.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case now := <-ticker.C:
				if !yield(now) {
					return
				}
			}
		}
	}
}
