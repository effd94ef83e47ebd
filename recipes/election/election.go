package election

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/base/option"
	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrNotLeader reports that the leadership has been lost or given up.
	ErrNotLeader = waitqueue.NewLostError("election: no longer the leader")
	// ErrResigned is the cause that [Leadership.Context] reports after Resign.
	ErrResigned = errors.New("election: resigned")
)

var errorSet = waitqueue.ErrorSet{Recipe: "election", Lost: ErrNotLeader, Left: ErrResigned}

// Token is a fencing token; see [sdk.Token].
type Token = sdk.Token

// An Option configures an Election or an Observer.
type Option option.Of[config, hold.Hooks]

type config struct {
	epoch  int64
	shared bool
	ttl    time.Duration
	hooks  hold.Hooks
}

// WithEpoch sets the epoch of fencing tokens. Increment the epoch in all clients each time the
// cluster is restored from a backup without raising its revision.
func WithEpoch(epoch int64) Option {
	return option.New[Option](func(c *config) { c.epoch = epoch })
}

// WithSessionKey makes all campaigns of one session share the key NAME/LEASE, as etcd's clients do.
// A second Campaign call on the session then joins the existing candidacy and does not change its
// value. The candidacy ends when any of these campaigns resigns, or when the Campaign call that
// created the key is canceled.
func WithSessionKey() Option {
	return option.New[Option](func(c *config) { c.shared = true })
}

// An Election is a named election in which a session can campaign.
type Election struct {
	*Observer
	session *sdk.Session
	lane    string
	shared  bool
}

// New returns the election with the given name. It sends no request. The names "a" and "a/" are
// the same election; to share it with etcd's clients, spell it as they do.
func New(s *sdk.Session, name string, opts ...Option) *Election {
	e := &Election{Observer: NewObserver(s.Client(), name, opts...), session: s, shared: configure(opts).shared}
	_, e.lane = waitqueue.Locate(name)
	return e
}

func configure(opts []Option) config {
	var c config
	c.hooks = option.Apply(&c, opts)
	return c
}

func prefix(name string) string {
	p, _ := waitqueue.Locate(name)
	return p
}

// Campaign registers a candidate with the given value and blocks until that candidate is elected.
// If ctx or the session ends first, Campaign withdraws the candidate and returns the cause. If the
// withdrawal cannot reach the cluster within 5 s, it continues in the background, for at most ten
// minutes after the session has ended.
func (e *Election) Campaign(ctx context.Context, value []byte) (*Leadership, error) {
	h, err := e.campaign(ctx, waitqueue.Config{Session: e.session}, value, waitqueue.Enter)
	if err != nil {
		return nil, err
	}
	return &Leadership{h, h.Context()}, nil
}

// campaign completes c with the election's settings, and waits until its key is first.
func (e *Election) campaign(
	ctx context.Context, c waitqueue.Config, value []byte,
	enter func(context.Context, waitqueue.Config) (*waitqueue.Waiter, error),
) (*waitqueue.Held, error) {
	c.Prefix, c.Lane, c.Value, c.Shared = e.prefix, e.lane, value, e.shared
	c.Strict, c.Park = true, true
	p, err := enter(ctx, c)
	return errorSet.Hold(p, err, e.prefix, e.epoch)
}

// A Leadership is the result of a successful campaign.
type Leadership struct {
	held *waitqueue.Held
	ctx  context.Context
}

// Context returns a context for the leader's work. The context ends when the leadership can no
// longer be relied on. Its cause is then one of:
//
//   - ErrResigned, after Resign, or when a drained leader yields in [Run].
//   - ErrNotLeader, if the key is deleted.
//   - sdk.ErrSessionLost, at the session's deadline, which comes before the lease expires.
//
// The context also ends if the client loses permission to read the key. That may go unnoticed until
// the key next changes.
func (l *Leadership) Context() context.Context { return l.ctx }

// Token returns a fencing token that is greater than those of all earlier leaders.
func (l *Leadership) Token() Token { return l.held.Token() }

// Key returns the leader's key.
func (l *Leadership) Key() string { return l.held.Key() }

// Guard returns comparisons for [sdk.Txn.If] that fail once the leadership ends.
func (l *Leadership) Guard() []sdk.Cmp { return l.held.Guard() }

// Verify checks with a linearizable read that the caller still leads. It returns nil if so,
// ErrNotLeader or sdk.ErrSessionLost if not, and any other error if the check failed.
func (l *Leadership) Verify(ctx context.Context) error { return l.held.Verify(ctx) }

// Proclaim changes the leader's value. It returns [ErrNotLeader] if the leadership has ended. A
// delayed write from an earlier call never overwrites the value of a later call, even if the
// earlier call returned with an unknown outcome.
func (l *Leadership) Proclaim(ctx context.Context, value []byte) error {
	return l.held.Update(ctx, value)
}

// Resign cancels the leadership's context and lets the next candidate lead. It waits for the
// leader's key to be deleted until ctx ends, or for 5 s if ctx has no deadline. If ctx has already
// ended, it still waits for up to a second. If the wait ends first, the deletion continues in the
// background until the session ends. Call Resign again to get the result.
func (l *Leadership) Resign(ctx context.Context) error { return l.held.Leave(ctx) }
