package authcache

import (
	"context"
	"crypto/pbkdf2"
	"crypto/sha256"
	"fmt"

	"golang.org/x/crypto/bcrypt"

	"github.com/musterhq/muster/internal/limit/fairshare"
)

// hashRounds is the number of PBKDF2 iterations. A high number slows down an attacker who guesses
// passwords, whether by testing them against the saved file or by sending them to an agent during
// an outage.
const hashRounds = 600_000

// A hasher runs slow password hashes one at a time, which bounds the CPU time and the rate of
// guesses. Waiting users are served fairly. A hasher is safe for concurrent use.
type hasher struct{ gate *fairshare.Gate }

// newHasher returns an idle hasher.
func newHasher() hasher { return hasher{fairshare.NewGate(1)} }

// do waits until the user may use the hasher, and then calls hash. It returns the error of hash or
// of ctx.
func (h hasher) do(ctx context.Context, user string, hash func() error) error {
	leave, err := h.gate.Enter(ctx, user)
	if err != nil {
		return err
	}
	defer leave()
	return hash()
}

// A verifier is a bcrypt hash of a password. Create and check it only within hasher.do.
type verifier []byte

// newVerifier returns a verifier for password.
func newVerifier(password string) (verifier, error) {
	return bcrypt.GenerateFromPassword([]byte(password), bcrypt.DefaultCost)
}

// matches reports whether v was created from password.
func (v verifier) matches(password string) bool {
	return bcrypt.CompareHashAndPassword(v, []byte(password)) == nil
}

// passwordKey derives the key under which a Cache stores the verdicts for a name and password.
// Unlike a verifier, the result is deterministic. A caller can therefore be looked up with a single
// hash, instead of one for each stored caller.
func passwordKey(name, password string, salt []byte) ([]byte, error) {
	return pbkdf2.Key(sha256.New, fmt.Sprintf("%q%q", name, password), salt, hashRounds, sha256.Size)
}
