package lock

import (
	"context"
	"errors"
	"time"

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
type Option struct{ apply func(*Mutex) }

// WithEpoch sets the epoch of fencing tokens. Increment the epoch in all clients each time the
// cluster is restored from a backup without raising its revision.
func WithEpoch(epoch int64) Option { return Option{func(m *Mutex) { m.epoch = epoch }} }

// WithSessionKey makes all locks of one session share the key NAME/LEASE, as etcd's clients and its
// v3lock service do. A second Lock on the holder's session then succeeds at once. All callers that
// share the key lose the lock when any of them unlocks, or when the Lock call that created the key
// is canceled.
func WithSessionKey() Option { return Option{func(m *Mutex) { m.shared = true }} }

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
	m := &Mutex{session: s}
	m.prefix, m.lane = waitqueue.Locate(name)
	for _, o := range opts {
		o.apply(m)
	}
	return m
}

// Lock blocks until it acquires the lock. Waiters are served in order of arrival. If ctx or the
// session ends first, Lock withdraws from the queue and returns the cause. If the cluster is
// unreachable for 5 s, the withdrawal continues in the background, for at most ten minutes after
// the session has ended.
func (m *Mutex) Lock(ctx context.Context) (*Lock, error) {
	p, err := waitqueue.Enter(ctx, m.queueConfig())
	return m.newLock(p, err)
}

// TryLock acquires the lock if it has no holder or waiter, and returns [ErrLocked] otherwise. It
// does not wait for the lock.
func (m *Mutex) TryLock(ctx context.Context) (*Lock, error) {
	p, err := waitqueue.EnterIfEmpty(ctx, m.queueConfig())
	if errors.Is(err, waitqueue.ErrTaken) {
		return nil, waitqueue.Busy(ErrLocked, m.prefix, err)
	}
	return m.newLock(p, err)
}

func (m *Mutex) queueConfig() waitqueue.Config {
	return waitqueue.Config{
		Session: m.session, Prefix: m.prefix, Lane: m.lane, Shared: m.shared, Strict: true, Park: true,
	}
}

func (m *Mutex) newLock(p *waitqueue.Waiter, err error) (*Lock, error) {
	h, err := errorSet.Hold(p, err, m.prefix, m.epoch)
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
