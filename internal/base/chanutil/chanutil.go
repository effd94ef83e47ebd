// Package chanutil names the common uses of a channel that carries no data: as a wake-up signal, as
// a set of slots, and as a flag that is set by closing it.
package chanutil

import (
	"context"
	"time"
)

// Signal wakes the goroutine that receives from c, which must have a capacity of one. It never
// blocks, so signals that arrive before the receiver looks count as one.
func Signal(c chan<- struct{}) { TryAcquire(c) }

// TryAcquire is like [Acquire], but returns false at once if no slot is free.
func TryAcquire(slots chan<- struct{}) bool {
	select {
	case slots <- struct{}{}:
		return true
	default:
		return false
	}
}

// Acquire takes one of the cap(slots) slots, and returns false if ctx ends first. If a slot is free
// and ctx has ended, either result is possible. To release the slot, receive from the channel.
func Acquire(ctx context.Context, slots chan<- struct{}) bool {
	select {
	case slots <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// IsClosed reports whether c is closed. Nothing may be sent on c.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// WaitAtMost calls f in a new goroutine, and waits until f returns or d has passed.
func WaitAtMost(d time.Duration, f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	select {
	case <-done:
	case <-time.After(d):
	}
}
