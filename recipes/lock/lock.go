package lock

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrLocked is TryLock's answer when somebody holds the lock or waits for it.
	ErrLocked = errors.New("lock: held by another")
	// ErrNotHeld: the lock was held and isn't any more.
	ErrNotHeld = errors.New("lock: not held any more")
	// ErrUnlocked is the cause of a lock's context after Unlock.
	ErrUnlocked = errors.New("lock: unlocked")
)

var words = waitqueue.Words{Recipe: "lock", Lost: ErrNotHeld, Left: ErrUnlocked}

// Token fences: see sdk.Token.
type Token = sdk.Token

// Option changes a Mutex.
type Option struct{ apply func(*Mutex) }

// WithEpoch sets the epoch of tokens, for clusters that were restored without raising the revision: one more after
// each such restore, the same in all clients.
func WithEpoch(epoch int64) Option { return Option{func(m *Mutex) { m.epoch = epoch }} }

// WithSessionKey gives all locks of one session the key NAME/LEASE, as etcd's clients do. Then a second Lock on the
// same session succeeds at once, holding the same place; etcd's v3lock service promises that. As there, the place is given
// up for all of them by the first that unlocks it, or whose Lock created it and is cancelled.
func WithSessionKey() Option { return Option{func(m *Mutex) { m.shared = true }} }

// Mutex is a lock by name.
type Mutex struct {
	session *sdk.Session
	prefix  string
	epoch   int64
	shared  bool
	ttl     time.Duration
}

// NewMutex names a lock; nothing is sent yet. A slash at the end of name makes no difference.
func NewMutex(s *sdk.Session, name string, opts ...Option) *Mutex {
	m := &Mutex{session: s, prefix: strings.TrimSuffix(name, "/") + "/"}
	for _, o := range opts {
		o.apply(m)
	}
	return m
}

// Lock waits for its turn, first come first served. When ctx or the session ends first, it leaves the queue and
// returns the reason; if no member takes that for 5 s, leaving goes on in the background until the session ends.
func (m *Mutex) Lock(ctx context.Context) (*Lock, error) {
	p, err := waitqueue.Enter(ctx, m.line())
	return m.held(p, err)
}

// TryLock takes the lock if nobody holds it or waits for it, and returns ErrLocked otherwise.
func (m *Mutex) TryLock(ctx context.Context) (*Lock, error) {
	p, err := waitqueue.EnterIfEmpty(ctx, m.line())
	if errors.Is(err, waitqueue.ErrTaken) {
		return nil, waitqueue.Busy(ErrLocked, m.prefix, err)
	}
	return m.held(p, err)
}

func (m *Mutex) line() waitqueue.Config {
	return waitqueue.Config{Session: m.session, Prefix: m.prefix, Shared: m.shared, Strict: true, Park: true}
}

func (m *Mutex) held(p *waitqueue.Place, err error) (*Lock, error) {
	h, err := words.Hold(p, err, m.prefix, m.epoch)
	if err != nil {
		return nil, err
	}
	return &Lock{h}, nil
}

// Lock is a held lock.
type Lock struct{ held *waitqueue.Held }

// Context ends when the lock can no longer be relied on: at the session's local deadline, before the lease can end
// (cause sdk.ErrSessionLost), or with Unlock (cause ErrUnlocked). Do the protected work under it.
//
// It also ends, with cause ErrNotHeld, when the key is deleted. A lost permission to read the key
// ends it too, but may go unnoticed until the key changes.
func (l *Lock) Context() context.Context { return l.held.Context() }

// Token is greater than that of every earlier holder.
func (l *Lock) Token() Token { return l.held.Token() }

// Key is the own key in the store.
func (l *Lock) Key() string { return l.held.Key() }

// Guard gives the compares to put into a transaction's If, so that it does nothing once the lock has passed on.
func (l *Lock) Guard() []sdk.Cmp { return l.held.Guard() }

// Verify asks the quorum whether the lock is still held: nil, ErrNotHeld, sdk.ErrSessionLost, or why it can't tell.
func (l *Lock) Verify(ctx context.Context) error { return l.held.Verify(ctx) }

// Unlock ends Context and passes the lock on, also if ctx has ended: then it waits for a second at most, and what is left goes
// on in the background until the session ends, which passes the lock on, too. Calling it again is harmless, and tells what
// came of it.
func (l *Lock) Unlock(ctx context.Context) error { return l.held.Leave(ctx) }
