package auth

import (
	"cmp"
	"slices"

	"github.com/musterhq/muster/internal/enroll"
)

// enrollment holds the enrolled identities, the tokens and the CAs. Changing it does not raise the
// auth revision, because that would reject all writes in flight and all signed tokens.
type enrollment struct {
	identities []*enroll.Identity // sorted by user name; includes revoked ones
	grants     []*enroll.Grant    // sorted by ID
	trust      *enroll.Trust      // nil until enrollment is set up
}

// Trust returns the cluster's CAs, or nil if enrollment is not set up.
func (s *State) Trust() *enroll.Trust { return s.enrolled.trust }

// Identities returns all identities, including revoked ones, sorted by user name.
func (s *State) Identities() []*enroll.Identity { return s.enrolled.identities }

// Identity returns the identity with the given user name, even if it is revoked, or nil.
func (s *State) Identity(user string) *enroll.Identity {
	kind, name, ok := enroll.ParseUser(user)
	if !ok {
		return nil
	}
	i, found := slices.BinarySearchFunc(s.enrolled.identities, name, func(id *enroll.Identity, name string) int {
		return cmp.Or(cmp.Compare(id.Kind, kind), cmp.Compare(id.Name, name))
	})
	if !found {
		return nil
	}
	return s.enrolled.identities[i]
}

// Admits reports whether user is an identity that has the given key and is not revoked.
func (s *State) Admits(user string, key enroll.Digest) bool {
	id := s.Identity(user)
	return id != nil && id.Key == key && id.Revoked == 0
}

// Grants returns the records of all tokens, sorted by ID.
func (s *State) Grants() []*enroll.Grant { return s.enrolled.grants }

// Grant returns the record of the token with the given ID, or nil.
func (s *State) Grant(id string) *enroll.Grant {
	i, found := slices.BinarySearchFunc(s.enrolled.grants, id, func(g *enroll.Grant, id string) int { return cmp.Compare(g.ID, id) })
	if !found {
		return nil
	}
	return s.enrolled.grants[i]
}
