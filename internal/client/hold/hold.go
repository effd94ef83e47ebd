// Package hold manages the session of a caller that waits for a resource, uses it once and releases
// it. lock.Do, election.Run and the commands of ctl share it.
package hold

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/sdk"
)

// closeTime limits the wait for the revocation of a lease.
const closeTime = 5 * time.Second

// WaitingTimeout is how long a queue's statistics wait for a member to say how long its items have
// been ready.
const WaitingTimeout = 2 * time.Second

// Hooks let a command report what happens while it waits. Each function may be nil. Hooks are the
// internal option of lock.Do and election.Run.
type Hooks struct {
	// Retry reports whether [Run] may wait again after err. By default it may.
	Retry func(err error) bool
	// NotRevoked is called if [Run] leaves the lease of s to expire.
	NotRevoked func(s *sdk.Session, err error)
	// Foreign is called before a recipe waits for a key of another name; see await.IsForeign. By
	// default that is logged.
	Foreign func(key string)
	// Drains returns the drains that election.Run follows from the start.
	Drains func(context.Context) ([]Drain, error)
}

// Run calls use with a new session, and closes the session afterwards, even if use panics. It
// starts over if use asks for that or the cluster is unavailable, until ctx ends. It returns the
// last error. A zero ttl means the SDK's default.
func Run(
	ctx context.Context, c *sdk.Client, ttl time.Duration, h Hooks, use func(*sdk.Session) (again bool, err error),
) error {
	return run(ctx, c, nil, ttl, h, func(s *sdk.Session) (Next, error) {
		again, err := use(s)
		if again {
			return Again, err
		}
		return Close, err
	})
}

// Next says what follows the use of a session.
type Next int

const (
	// Close closes the session.
	Close Next = iota
	// Again closes the session and starts over with another.
	Again
	// Reuse lets a later call have the session, unless a key is attached to its lease. No request that
	// could attach or delete one may be in flight.
	Reuse
)

// RunPooled is like [Run], but calls that follow each other closely pass their sessions on. The
// context of such a session has none of the values of ctx.
func RunPooled(
	ctx context.Context, c *sdk.Client, ttl time.Duration, h Hooks, use func(*sdk.Session) (Next, error),
) error {
	return run(ctx, c, poolOf(ctx, c), ttl, h, use)
}

func run(
	ctx context.Context, c *sdk.Client, p *pool, ttl time.Duration, h Hooks, use func(*sdk.Session) (Next, error),
) error {
	backoff := retry.Jittered(100*time.Millisecond, time.Second)
	for {
		next, err := attempt(ctx, c, p, ttl, h, use)
		if next != Again || ctx.Err() != nil || (h.Retry != nil && !h.Retry(err)) || !backoff.Wait(ctx) {
			return err
		}
	}
}

// attempt calls use once. The pool may be nil.
func attempt(
	ctx context.Context, c *sdk.Client, p *pool, ttl time.Duration, h Hooks, use func(*sdk.Session) (Next, error),
) (next Next, err error) {
	s, repeated := p.take(ttl)
	if s != nil && !refresh(ctx, s) {
		go discard(s) //nolint:contextcheck // the session has its own
		s = nil
	}
	if s == nil {
		if s, err = open(ctx, c, ttl, repeated); IsOutage(err) {
			return Again, err
		} else if err != nil {
			return Close, err
		}
	}
	defer func() {
		if next == Reuse && repeated && isEmpty(ctx, s) && p.put(s, ttl) {
			return
		}
		if err := closeSession(ctx, s); err != nil && h.NotRevoked != nil {
			h.NotRevoked(s, err)
		}
		if next == Reuse {
			p.noteUse()
		}
	}()
	return use(s)
}

func open(ctx context.Context, c *sdk.Client, ttl time.Duration, pooled bool) (*sdk.Session, error) {
	var opts []sdk.SessionOption
	if ttl != 0 {
		opts = append(opts, sdk.WithTTL(ttl))
	}
	if pooled {
		return sdk.NewSession(withoutValues{ctx}, c, opts...) //nolint:contextcheck // it wraps ctx
	}
	return sdk.NewSession(ctx, c, opts...)
}

func closeSession(ctx context.Context, s *sdk.Session) error {
	if s.Err() != nil {
		return nil // a lost session revokes its lease in the background
	}
	ctx, cancel := context.WithTimeout(ctx, min(closeTime, time.Until(s.Deadline())))
	defer cancel()
	return s.Close(ctx)
}

// IsOutage reports whether a wait that failed with err may succeed on a new session.
func IsOutage(err error) bool { return sdk.IsTransient(err) || errors.Is(err, sdk.ErrSessionLost) }

// ExposedKey is the context key of an *atomic.Bool that [Session] sets.
type ExposedKey struct{}

// Session returns the session from which the context of a held resource is derived, or nil. That
// session is not passed on to a later call.
func Session(ctx context.Context) *sdk.Session {
	if exposed, ok := ctx.Value(ExposedKey{}).(*atomic.Bool); ok {
		exposed.Store(true)
	}
	s, _ := ctx.Value(clientinfo.SessionKey{}).(*sdk.Session)
	return s
}
