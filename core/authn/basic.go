package authn

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"sync"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/base/simbug"
)

// Basic authenticates users with HTTP basic credentials. A bcrypt comparison costs as much as
// serving thousands of requests, so Basic caches a keyed digest of each verified password. The
// cached digest is valid until the user's password changes.
type Basic struct {
	users *Users
	guard *Guard
	key   []byte

	mu       sync.Mutex // guards the field below
	verified map[[sha256.Size]byte]string
}

// maxVerified is the number of cached passwords at which the cache is cleared.
const maxVerified = 4096

// NewBasic returns a Basic that verifies passwords with guard.
func NewBasic(users *Users, guard *Guard) *Basic {
	key := make([]byte, sha256.Size)
	_, _ = rand.Read(key) // never fails
	return &Basic{users: users, guard: guard, key: key, verified: map[[sha256.Size]byte]string{}}
}

// Authenticate returns the caller for a user name and password.
func (b *Basic) Authenticate(ctx context.Context, name, password string) (access.Caller, error) {
	return b.authenticate(ctx, Attempt{name, password, access.Remote(ctx)}, b.users.catchUp)
}

func (b *Basic) authenticate(ctx context.Context, a Attempt, catchUp func(context.Context) error) (access.Caller, error) {
	name, digest := a.Name, b.digest(a.Name, a.Password)
	state := b.users.cfg.State()
	if user := state.User(name); user == nil || !b.isCached(digest, string(user.Password)) {
		if err := catchUp(ctx); err != nil {
			return access.Caller{}, err
		}
		state = b.users.cfg.State()
		if err := b.guard.Check(ctx, state, a); err != nil {
			return access.Caller{}, err
		}
		b.guard.History.Tally(history.Event{Kind: history.Login, Action: "login", User: name, From: a.From})
		b.addToCache(digest, string(state.User(name).Password))
	}
	return access.Caller{User: name, Revision: state.Revision}, nil
}

func (b *Basic) digest(name, password string) (d [sha256.Size]byte) {
	h := hmac.New(sha256.New, b.key)
	h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(name))))
	h.Write([]byte(name + password))
	h.Sum(d[:0])
	return d
}

func (b *Basic) isCached(digest [sha256.Size]byte, stored string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	cached, ok := b.verified[digest]
	if simbug.On(simbug.OldPassword) {
		return ok
	}
	return ok && cached == stored
}

func (b *Basic) addToCache(digest [sha256.Size]byte, stored string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.verified) >= maxVerified {
		clear(b.verified)
	}
	b.verified[digest] = stored
}
