package authn

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"sync"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/simbug"
)

// Basic recognises users who show their password with each request, as HTTP's scheme of that name has it.
// A password that was right once is remembered by a keyed digest until the user has another one: to
// compare with the stored hash costs as much as thousands of requests.
type Basic struct {
	users *Users
	guard *Guard
	key   []byte

	mu    sync.Mutex // guards the field below
	right map[[sha256.Size]byte]string
}

// maxRight is how many passwords are remembered before all are forgotten.
const maxRight = 4096

// NewBasic makes one that compares by way of guard.
func NewBasic(users *Users, guard *Guard) *Basic {
	key := make([]byte, sha256.Size)
	_, _ = rand.Read(key) // it never fails
	return &Basic{users: users, guard: guard, key: key, right: map[[sha256.Size]byte]string{}}
}

// Who recognises the user, or says why not.
func (b *Basic) Who(ctx context.Context, name, password string) (access.Caller, error) {
	digest := b.digest(name, password)
	state := b.users.cfg.State()
	if user := state.User(name); user == nil || !b.remembers(digest, string(user.Password)) {
		if err := b.users.catchUp(ctx); err != nil {
			return access.Caller{}, err
		}
		state = b.users.cfg.State()
		if err := b.guard.Check(ctx, state, Attempt{name, password, access.Remote(ctx)}); err != nil {
			return access.Caller{}, err
		}
		b.remember(digest, string(state.User(name).Password))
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

func (b *Basic) remembers(digest [sha256.Size]byte, stored string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	was, ok := b.right[digest]
	if simbug.On(simbug.OldPassword) {
		return ok
	}
	return ok && was == stored
}

func (b *Basic) remember(digest [sha256.Size]byte, stored string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.right) >= maxRight {
		clear(b.right)
	}
	b.right[digest] = stored
}
