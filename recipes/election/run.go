package election

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// WithTTL sets the TTL of the session that [Run] creates. If the leader's process dies, its
// leadership ends after this time. The default is 10 s. [New] ignores this option and uses the TTL
// of its session.
func WithTTL(ttl time.Duration) Option {
	return option.New[Option](func(c *config) { c.ttl = ttl })
}

// Run campaigns in the named election with the given value. Each time it is elected, it calls the
// function lead. The context passed to lead ends when ctx does or when the leadership is lost, and
// lead should then return. Calls of lead never overlap.
//
// Run campaigns again if the leadership was lost or if lead returns a transient error
// (see [sdk.IsTransient]), [ErrNotLeader] or [sdk.ErrSessionLost]. Otherwise it resigns and
// returns lead's result. It also resigns if lead panics.
//
// A leader that has called discovery.AnnounceLeader yields if its instance or node is drained and
// another candidate waits. The context of lead then ends, and Run campaigns again whatever lead
// returns. Until the drain ends, the candidate is elected only if there is no other.
//
// While campaigning, Run waits through outages. When ctx ends, it returns the context's error. It
// returns at once on a permanent error, such as a wrong password or a missing permission.
func Run(ctx context.Context, c *sdk.Client, name string, value []byte, lead func(context.Context, *Leadership) error, opts ...Option) error {
	settings := configure(opts)
	candidate := newCandidacy(ctx)
	defer candidate.close()
	if settings.hooks.Drains != nil {
		drains, err := settings.hooks.Drains(ctx)
		if err != nil {
			return errorSet.Describe(prefix(name), err)
		}
		for _, read := range candidate.follow(0, drains) { //nolint:contextcheck // the candidacy has ctx
			<-read
		}
	}

	var yielded bool
	task := waitqueue.Task{
		Client: c, ErrorSet: errorSet, Name: prefix(name), TTL: settings.ttl, Hooks: settings.hooks,
		Acquire: func(ctx context.Context, cfg waitqueue.Config) (*waitqueue.Held, error) {
			return New(cfg.Session, name, opts...).campaign(ctx, cfg, value, candidate.enter)
		},
		Work: func(ctx context.Context, h *waitqueue.Held) (err error) {
			yielded, err = candidate.lead(ctx, h, lead)
			return err
		},
	}
	for {
		yielded = false
		lost, err := task.Run(ctx)
		ended := yielded || lost != nil
		if !ended && !sdk.IsTransient(err) && !errors.Is(err, ErrNotLeader) && !errors.Is(err, sdk.ErrSessionLost) {
			return err
		}
		if err := task.Backoff(ctx); err != nil {
			return err
		}
	}
}
