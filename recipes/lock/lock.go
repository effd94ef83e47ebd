package lock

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
	// ErrLocked is returned by TryLock if the lock has a holder or a waiter.
	ErrLocked = errors.New("lock: held by another client")
	// ErrNotHeld reports that the lock has been lost or released.
	ErrNotHeld = waitqueue.NewLostError("lock: no longer held")
	// ErrUnlocked is the cause that [Lock.Context] reports after Unlock.
	ErrUnlocked = errors.New("lock: unlocked")
)

var errorSet = waitqueue.ErrorSet{Recipe: "lock", Lost: ErrNotHeld, Left: ErrUnlocked}

// Token is a fencing token; see [sdk.Token].
type Token = sdk.Token

// An Option configures a Mutex.
type Option option.Of[Mutex, hold.Hooks]

// WithEpoch sets the epoch of fencing tokens. Increment the epoch in all clients each time the
// cluster is restored from a backup without raising its revision.
func WithEpoch(epoch int64) Option {
	return option.New[Option](func(m *Mutex) { m.epoch = epoch })
}

// WithSessionKey makes all locks of one session share the key NAME/LEASE, as etcd's clients and its
// v3lock service do. A second Lock on the holder's session then succeeds at once. All callers that
// share the key lose the lock when any of them unlocks, or when the Lock call that created the key
// is canceled.
func WithSessionKey() Option {
	return option.New[Option](func(m *Mutex) { m.shared = true })
}

// A Mutex is a named lock that is acquired with a session.
type Mutex struct {
	session *sdk.Session
	prefix  string
	lane    string
	epoch   int64
	shared  bool
	ttl     time.Duration
	noWait  bool
}

// NewMutex returns the mutex with the given name. It sends no request. The names "a" and "a/" are
// the same lock; to share it with etcd's clients, spell it as they do.
func NewMutex(s *sdk.Session, name string, opts ...Option) *Mutex {
	m, _ := newMutex(s, name, opts)
	return m
}

func newMutex(s *sdk.Session, name string, opts []Option) (*Mutex, hold.Hooks) {
	m := &Mutex{session: s}
	m.prefix, m.lane = waitqueue.Locate(name)
	return m, option.Apply(m, opts)
}

// Lock blocks until it acquires the lock. Waiters are served in order of arrival. If ctx or the
// session ends first, Lock withdraws from the queue and returns the cause. If the cluster is
// unreachable for 5 s, the withdrawal continues in the background, for at most ten minutes after
// the session has ended.
func (m *Mutex) Lock(ctx context.Context) (*Lock, error) {
	return newLock(m.acquire(ctx, waitqueue.Config{Session: m.session}, waitqueue.Enter))
}

// TryLock acquires the lock if it has no holder or waiter, and returns [ErrLocked] otherwise. It
// does not wait for the lock.
func (m *Mutex) TryLock(ctx context.Context) (*Lock, error) {
	return newLock(m.acquire(ctx, waitqueue.Config{Session: m.session}, waitqueue.EnterIfEmpty))
}

// acquire completes c with the mutex's settings, and passes it to enter.
func (m *Mutex) acquire(
	ctx context.Context, c waitqueue.Config, enter func(context.Context, waitqueue.Config) (*waitqueue.Waiter, error),
) (*waitqueue.Held, error) {
	c.Prefix, c.Lane, c.Shared = m.prefix, m.lane, m.shared
	c.Strict, c.Park = true, true
	p, err := enter(ctx, c)
	if errors.Is(err, waitqueue.ErrTaken) {
		return nil, waitqueue.Busy(ErrLocked, m.prefix, err)
	}
	return errorSet.Hold(p, err, m.prefix, m.epoch)
}

func newLock(h *waitqueue.Held, err error) (*Lock, error) {
	if err != nil {
		return nil, err
	}
	return &Lock{h}, nil
}

// A Lock is an acquired mutex.
type Lock struct{ held *waitqueue.Held }

// Context returns a context for the protected work. It ends when the lock can no longer be relied
// on. Its cause is ErrUnlocked after Unlock, ErrNotHeld if the key is deleted, or
// sdk.ErrSessionLost if the session's deadline passes. That deadline comes before the lease
// expires.
//
// The context also ends if the client loses permission to read the key. That loss may go unnoticed
// until the key next changes.
func (l *Lock) Context() context.Context { return l.held.Context() }

// Token returns a fencing token that is greater than those of all earlier holders.
func (l *Lock) Token() Token { return l.held.Token() }

// Key returns the holder's key.
func (l *Lock) Key() string { return l.held.Key() }

// Guard returns comparisons for [sdk.Txn.If] that fail once the lock is lost or released.
func (l *Lock) Guard() []sdk.Cmp { return l.held.Guard() }

// Verify checks with a linearizable read that the lock is still held. It returns nil if so,
// ErrNotHeld or sdk.ErrSessionLost if not, and any other error if the check failed.
func (l *Lock) Verify(ctx context.Context) error { return l.held.Verify(ctx) }

// Unlock ends Context and releases the lock. It waits for the key to be deleted until ctx ends, or
// for 5 s if ctx has no deadline. Even if ctx has already ended, it waits for up to a second. An
// unfinished deletion continues in the background until the session ends. Unlock may be called
// again to get the result.
func (l *Lock) Unlock(ctx context.Context) error { return l.held.Leave(ctx) }
