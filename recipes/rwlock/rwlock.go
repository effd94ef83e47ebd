package rwlock

import (
	"context"
	"errors"
	"strings"

	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrLocked is the answer of TryLock and TryRLock when they would have to wait.
	ErrLocked = errors.New("rwlock: held by another")
	// ErrNotHeld: the lock was held and isn't any more.
	ErrNotHeld = errors.New("rwlock: not held any more")
	// ErrUnlocked is the cause of a lock's context after Unlock.
	ErrUnlocked = errors.New("rwlock: unlocked")
)

var words = waitqueue.Words{Recipe: "rwlock", Lost: ErrNotHeld, Left: ErrUnlocked}

// Option changes a Mutex.
type Option struct{ apply func(*Mutex) }

// WithEpoch sets the epoch of tokens, for clusters that were restored without raising the revision: one more after
// each such restore, the same in all clients.
func WithEpoch(epoch int64) Option { return Option{func(m *Mutex) { m.epoch = epoch }} }

// Mutex is a lock for readers and writers, by name.
type Mutex struct {
	session *sdk.Session
	prefix  string
	epoch   int64
}

// New names a lock; nothing is sent yet. A slash at the end of name makes no difference.
func New(s *sdk.Session, name string, opts ...Option) *Mutex {
	m := &Mutex{session: s, prefix: strings.TrimSuffix(name, "/") + "/"}
	for _, o := range opts {
		o.apply(m)
	}
	return m
}

// The two parts of the line. A writer is behind both.
const (
	readers = "read/"
	writers = "write/"
)

// Lock waits until it holds the lock alone, first come first served. When ctx or the session ends first, it leaves the line
// and returns the reason.
func (m *Mutex) Lock(ctx context.Context) (*Lock, error) {
	return m.enter(ctx, waitqueue.Enter, writers, "")
}

// RLock waits until the writers that came before it are done. It ends early as Lock does.
func (m *Mutex) RLock(ctx context.Context) (*Lock, error) {
	return m.enter(ctx, waitqueue.Enter, readers, writers)
}

// TryLock takes the lock alone if nobody holds it or waits for it, and returns ErrLocked otherwise.
func (m *Mutex) TryLock(ctx context.Context) (*Lock, error) {
	return m.enter(ctx, waitqueue.EnterIfEmpty, writers, "")
}

// TryRLock takes the lock to read if no writer holds it or waits for it, and returns ErrLocked otherwise.
func (m *Mutex) TryRLock(ctx context.Context) (*Lock, error) {
	return m.enter(ctx, waitqueue.EnterIfEmpty, readers, writers)
}

func (m *Mutex) enter(
	ctx context.Context, how func(context.Context, waitqueue.Config) (*waitqueue.Place, error), lane, behind string,
) (*Lock, error) {
	p, err := how(ctx, waitqueue.Config{Session: m.session, Prefix: m.prefix, Lane: lane, Behind: behind, Strict: true, Park: true})
	if errors.Is(err, waitqueue.ErrTaken) {
		return nil, waitqueue.Busy(ErrLocked, m.prefix, err)
	}
	h, err := words.Hold(p, err, m.prefix, m.epoch)
	if err != nil {
		return nil, err
	}
	return &Lock{h}, nil
}

// Lock is a held lock, a reader's or a writer's.
type Lock struct{ held *waitqueue.Held }

// Context ends when the lock can no longer be relied on: at the session's local deadline, before the lease can end
// (cause sdk.ErrSessionLost), or with Unlock (cause ErrUnlocked). Do the protected work under it.
//
// It also ends, with cause ErrNotHeld, when the key is deleted. A lost permission to read the key
// ends it too, but may go unnoticed until the key changes.
func (l *Lock) Context() context.Context { return l.held.Context() }

// Token of a writer is greater than those of all who held the lock before it, a reader's than those of earlier writers.
func (l *Lock) Token() sdk.Token { return l.held.Token() }

// Key is the own key in the store.
func (l *Lock) Key() string { return l.held.Key() }

// Guard gives the compares to put into a transaction's If, so that it does nothing once the lock has passed on.
func (l *Lock) Guard() []sdk.Cmp { return l.held.Guard() }

// Verify asks the quorum whether the lock is still held: nil, ErrNotHeld, sdk.ErrSessionLost, or why it can't tell.
func (l *Lock) Verify(ctx context.Context) error { return l.held.Verify(ctx) }

// Unlock ends Context and gives the lock back, also if ctx has ended: then it waits for a second at most, and what is left goes
// on in the background until the session ends, which passes the lock on, too. Calling it again is harmless, and tells what
// came of it.
func (l *Lock) Unlock(ctx context.Context) error { return l.held.Leave(ctx) }
