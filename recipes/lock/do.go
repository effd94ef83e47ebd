package lock

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// WithTTL sets the TTL of the session that [Do] creates. If the holder's process dies, the lock is
// released after this time. The default is 10 s. [NewMutex] ignores this option and uses the TTL of
// its session.
func WithTTL(ttl time.Duration) Option {
	return option.New[Option](func(m *Mutex) { m.ttl = ttl })
}

// WithNoWait makes [Do] return [ErrLocked] if the lock has a holder or a waiter. [NewMutex] ignores
// this option; use [Mutex.TryLock].
func WithNoWait() Option {
	return option.New[Option](func(m *Mutex) { m.noWait = true })
}

// Do waits for the named lock, calls fn once and releases the lock, even if fn panics. It returns
// fn's error. Any number of goroutines may call Do; each call has a session to itself.
//
// Calls that follow each other within a second pass their sessions on, so that each needs only two
// writes. Such a session ends after an idle second or with the client; if the program exits first,
// its lease expires and blocks nothing. If fn calls [Lock.Key], which reveals the lease, the session
// ends with the call, and so does any key that fn has attached to it.
//
// Do waits through outages until ctx ends. It returns a permanent error, such as a wrong password
// or a missing permission, at once.
//
// The context passed to fn ends when ctx does or when the lock is lost, and fn should then return.
// If the lock was lost before fn returned, Do's error wraps [ErrNotHeld] as well as fn's error.
func Do(ctx context.Context, c *sdk.Client, name string, fn func(context.Context, *Lock) error, opts ...Option) error {
	m, hooks := newMutex(nil, name, opts)
	enter := waitqueue.Enter
	if m.noWait {
		enter = waitqueue.EnterIfEmpty
	}
	lost, err := waitqueue.Task{
		Client: c, ErrorSet: errorSet, Name: m.prefix, TTL: m.ttl, Hooks: hooks,
		Acquire: func(ctx context.Context, cfg waitqueue.Config) (*waitqueue.Held, error) {
			return m.acquire(ctx, cfg, enter)
		},
		Work: func(ctx context.Context, h *waitqueue.Held) error { return fn(ctx, &Lock{h}) },
	}.Run(ctx)
	if lost == nil || errors.Is(err, ErrNotHeld) {
		return err
	}
	return errors.Join(lost, err)
}
