package election

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrNotLeader: the leadership was held and isn't any more.
	ErrNotLeader = errors.New("election: not the leader any more")
	// ErrResigned is the cause of a leadership's context after Resign.
	ErrResigned = errors.New("election: resigned")
)

var words = waitqueue.Words{Recipe: "election", Lost: ErrNotLeader, Left: ErrResigned}

// Token fences: see sdk.Token.
type Token = sdk.Token

// Option changes an Election or Observer.
type Option struct{ apply func(*config) }

type config struct {
	epoch  int64
	shared bool
	ttl    time.Duration
}

// WithEpoch sets the epoch of tokens, for clusters that were restored without raising the revision: one more after
// each such restore, the same in all clients.
func WithEpoch(epoch int64) Option { return Option{func(c *config) { c.epoch = epoch }} }

// WithSessionKey gives all campaigns of one session the key NAME/LEASE, as etcd's clients do: a second Campaign on the
// same session is the same candidate, with the first one's value, until the first of them resigns, or the one that created
// the key is cancelled.
func WithSessionKey() Option { return Option{func(c *config) { c.shared = true }} }

// Election is an election by name, seen by somebody with a session to stand in it.
type Election struct {
	*Observer
	session *sdk.Session
	shared  bool
}

// New names an election; nothing is sent yet. A slash at the end of name makes no difference.
func New(s *sdk.Session, name string, opts ...Option) *Election {
	c := configure(opts)
	return &Election{Observer: &Observer{client: s.Client(), prefix: prefix(name), epoch: c.epoch}, session: s, shared: c.shared}
}

func configure(opts []Option) config {
	var c config
	for _, o := range opts {
		o.apply(&c)
	}
	return c
}

func prefix(name string) string { return strings.TrimSuffix(name, "/") + "/" }

// Campaign stands as a candidate with the value and waits to be elected. When ctx or the session ends first, it
// withdraws and returns the reason; if no member takes that for 5 s, withdrawing goes on in the background until the
// session ends.
func (e *Election) Campaign(ctx context.Context, value []byte) (*Leadership, error) {
	p, err := waitqueue.Enter(ctx, waitqueue.Config{Session: e.session, Prefix: e.prefix, Value: value, Shared: e.shared, Strict: true, Park: true})
	h, err := words.Hold(p, err, e.prefix, e.epoch)
	if err != nil {
		return nil, err
	}
	return &Leadership{h}, nil
}

// Leadership is won and not yet resigned.
type Leadership struct{ held *waitqueue.Held }

// Context ends when the leadership can no longer be relied on: at the session's local deadline, before the lease can
// end (cause sdk.ErrSessionLost), or with Resign (cause ErrResigned). Lead under it.
//
// It also ends, with cause ErrNotLeader, when the key is deleted. A lost permission to read the key
// ends it too, but may go unnoticed until the key changes.
func (l *Leadership) Context() context.Context { return l.held.Context() }

// Token is greater than that of every earlier leader.
func (l *Leadership) Token() Token { return l.held.Token() }

// Key is the own key in the store.
func (l *Leadership) Key() string { return l.held.Key() }

// Guard gives the compares to put into a transaction's If, so that it does nothing once another leads.
func (l *Leadership) Guard() []sdk.Cmp { return l.held.Guard() }

// Verify asks the quorum: nil, ErrNotLeader, sdk.ErrSessionLost, or why it can't tell.
func (l *Leadership) Verify(ctx context.Context) error { return l.held.Verify(ctx) }

// Proclaim changes the leader's value, if the leadership is still held. A Proclaim that returned before another began
// can't overwrite it, not even if its outcome was unknown.
func (l *Leadership) Proclaim(ctx context.Context, value []byte) error {
	return l.held.Update(ctx, value)
}

// Resign ends Context and lets the next candidate lead, also if ctx has ended: then it waits for a second at most, and what is
// left goes on in the background until the session ends, after which the next one leads, too. Calling it again is harmless,
// and tells what came of it.
func (l *Leadership) Resign(ctx context.Context) error { return l.held.Leave(ctx) }
