package auth

import (
	"crypto/ed25519"
	"encoding/base64"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// MaxLoginKeys is the number of login keys that a State keeps.
const MaxLoginKeys = 64

// A LoginKey is the public half of a key with which a member signs login tickets (see core/authn).
// It is an Ed25519 key in unpadded base64url.
type LoginKey string

// NewLoginKey returns the LoginKey for a public key.
func NewLoginKey(public ed25519.PublicKey) LoginKey {
	return LoginKey(base64.RawURLEncoding.EncodeToString(public))
}

func (k LoginKey) isValid() bool {
	public, err := base64.RawURLEncoding.DecodeString(string(k))
	return err == nil && len(public) == ed25519.PublicKeySize && NewLoginKey(public) == k
}

// LoginKeys returns the login keys, newest first.
func (s *State) LoginKeys() []LoginKey { return s.enrolled.loginKeys }

// addLoginKey makes k the newest login key, and drops the oldest if there are too many.
func (s *State) addLoginKey(k LoginKey) (*State, error) {
	old := s.enrolled.loginKeys
	switch {
	case !k.isValid():
		return nil, refuse(enroll.Malformed, "the login key is not an Ed25519 public key")
	case slices.Index(old, k) == 0:
		return s, nil
	}
	keys := []LoginKey{k}
	for _, other := range old {
		if other != k && len(keys) < MaxLoginKeys {
			keys = append(keys, other)
		}
	}
	n := s.amend()
	n.enrolled.setLoginKeys(keys)
	return n, nil
}

func (e *enrollment) setLoginKeys(keys []LoginKey) {
	e.sum += loginKeysDigest(keys) - loginKeysDigest(e.loginKeys)
	e.loginKeys = keys
}

func loginKeysDigest(keys []LoginKey) uint64 {
	if len(keys) == 0 {
		return 0
	}
	return xxhash.Sum64(appendStrings([]byte("login keys"), keys...))
}

func (e *enrollment) restoreLoginKeys(text []byte) error {
	var keys []LoginKey
	if err := decodeStrictly(text, &keys); err != nil {
		return err
	}
	if len(keys) == 0 || len(keys) > MaxLoginKeys {
		return errInconsistent
	}
	for i, k := range keys {
		if !k.isValid() || slices.Index(keys, k) != i {
			return errInconsistent
		}
	}
	e.setLoginKeys(keys)
	return nil
}
