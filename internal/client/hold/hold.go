// Package hold manages the session of a caller that waits for a resource, uses it once and releases
// it. lock.Do, election.Run and the commands of ctl share it.
package hold

import (
	"context"
	"errors"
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
	backoff := retry.Jittered(100*time.Millisecond, time.Second)
	for {
		again, err := attempt(ctx, c, ttl, h, use)
		if !again || ctx.Err() != nil || (h.Retry != nil && !h.Retry(err)) || !backoff.Wait(ctx) {
			return err
		}
	}
}

func attempt(
	ctx context.Context, c *sdk.Client, ttl time.Duration, h Hooks, use func(*sdk.Session) (bool, error),
) (again bool, err error) {
	var opts []sdk.SessionOption
	if ttl != 0 {
		opts = append(opts, sdk.WithTTL(ttl))
	}
	s, err := sdk.NewSession(ctx, c, opts...)
	if err != nil {
		return IsOutage(err), err
	}
	defer func() {
		if s.Err() != nil {
			return // a lost session revokes its lease in the background
		}
		ctx, cancel := context.WithTimeout(ctx, min(closeTime, time.Until(s.Deadline())))
		defer cancel()
		if err := s.Close(ctx); err != nil && h.NotRevoked != nil {
			h.NotRevoked(s, err)
		}
	}()
	return use(s)
}

// IsOutage reports whether a wait that failed with err may succeed on a new session.
func IsOutage(err error) bool { return sdk.IsTransient(err) || errors.Is(err, sdk.ErrSessionLost) }

// Session returns the session from which the context of a held resource is derived, or nil.
func Session(ctx context.Context) *sdk.Session {
	s, _ := ctx.Value(clientinfo.SessionKey{}).(*sdk.Session)
	return s
}
