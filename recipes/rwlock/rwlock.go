package rwlock

import (
	"context"
	"errors"
	"strings"

	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrLocked is returned by TryLock and TryRLock if they would have to wait.
	ErrLocked = errors.New("rwlock: held by another client")
	// ErrNotHeld reports that the lock has been lost or released.
	ErrNotHeld = waitqueue.NewLostError("rwlock: no longer held")
	// ErrUnlocked is the cause that [Lock.Context] reports after Unlock.
	ErrUnlocked = errors.New("rwlock: unlocked")
)

var errorSet = waitqueue.ErrorSet{Recipe: "rwlock", Lost: ErrNotHeld, Left: ErrUnlocked}

// An Option configures a Mutex.
type Option struct{ apply func(*Mutex) }

// WithEpoch sets the epoch of fencing tokens. Increment the epoch in all clients each time the
// cluster is restored from a backup without raising its revision.
func WithEpoch(epoch int64) Option { return Option{func(m *Mutex) { m.epoch = epoch }} }

// A Mutex is a named reader/writer lock.
type Mutex struct {
	session *sdk.Session
	prefix  string
	epoch   int64
}

// New returns the mutex with the given name. It sends no request. A trailing slash in name is
// ignored.
func New(s *sdk.Session, name string, opts ...Option) *Mutex {
	m := &Mutex{session: s, prefix: strings.TrimSuffix(name, "/") + "/"}
	for _, o := range opts {
		o.apply(m)
	}
	return m
}

// Readers and writers create their wait queue keys under these sub-prefixes. A writer waits for all
// older keys under either sub-prefix.
const (
	readers = "read/"
	writers = "write/"
)

// Lock blocks until it acquires the lock for writing. Waiters are served in order of arrival. If
// ctx or the session ends first, Lock withdraws from the queue and returns the cause.
func (m *Mutex) Lock(ctx context.Context) (*Lock, error) {
	return m.enter(ctx, waitqueue.Enter, writers, "")
}

// RLock blocks until all earlier writers are done, and acquires the lock for reading. It fails like
// [Mutex.Lock].
func (m *Mutex) RLock(ctx context.Context) (*Lock, error) {
	return m.enter(ctx, waitqueue.Enter, readers, writers)
}

// TryLock acquires the lock for writing if it has no holder or waiter, and returns [ErrLocked]
// otherwise.
func (m *Mutex) TryLock(ctx context.Context) (*Lock, error) {
	return m.enter(ctx, waitqueue.EnterIfEmpty, writers, "")
}

// TryRLock acquires the lock for reading if no writer holds it or waits for it, and returns
// [ErrLocked] otherwise.
func (m *Mutex) TryRLock(ctx context.Context) (*Lock, error) {
	return m.enter(ctx, waitqueue.EnterIfEmpty, readers, writers)
}

func (m *Mutex) enter(
	ctx context.Context, acquire func(context.Context, waitqueue.Config) (*waitqueue.Waiter, error), lane, waitsFor string,
) (*Lock, error) {
	p, err := acquire(ctx, waitqueue.Config{Session: m.session, Prefix: m.prefix, Lane: lane, WaitsFor: waitsFor, Strict: true, Park: true})
	if errors.Is(err, waitqueue.ErrTaken) {
		return nil, waitqueue.Busy(ErrLocked, m.prefix, err)
	}
	h, err := errorSet.Hold(p, err, m.prefix, m.epoch)
	if err != nil {
		return nil, err
	}
	return &Lock{h}, nil
}

// A Lock is an acquired read or write lock.
type Lock struct{ held *waitqueue.Held }

// Context returns a context for the work that the lock protects. The context ends when the lock can
// no longer be relied on. Its cause is ErrUnlocked after Unlock, ErrNotHeld if the key is deleted,
// or sdk.ErrSessionLost if the session's deadline passes. That deadline comes before the lease
// expires.
//
// The context also ends if the client loses permission to read the key. The client may not notice
// the loss until the key next changes.
func (l *Lock) Context() context.Context { return l.held.Context() }

// Token returns a fencing token. A writer's token is greater than those of all earlier holders, and
// a reader's token is greater than those of all earlier writers.
func (l *Lock) Token() sdk.Token { return l.held.Token() }

// Key returns the holder's key.
func (l *Lock) Key() string { return l.held.Key() }

// Guard returns comparisons for use in [sdk.Txn.If]. They fail once the lock is lost or released.
func (l *Lock) Guard() []sdk.Cmp { return l.held.Guard() }

// Verify checks with a linearizable read that the lock is still held. It returns nil if so,
// ErrNotHeld or sdk.ErrSessionLost if not, and any other error if the check failed.
func (l *Lock) Verify(ctx context.Context) error { return l.held.Verify(ctx) }

// Unlock cancels [Lock.Context] and releases the lock by deleting its key. It waits for the
// deletion until ctx ends, or for 5 s if ctx has no deadline. If ctx has already ended, Unlock
// still waits for up to a second.
//
// An unfinished deletion continues in the background until the session ends. Call Unlock again to
// get its result.
func (l *Lock) Unlock(ctx context.Context) error { return l.held.Leave(ctx) }
