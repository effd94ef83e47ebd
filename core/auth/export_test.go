package auth

import (
	"fmt"
	"math"

	"github.com/musterhq/muster/internal/identity/enroll"
)

const (
	MaxIdentities = maxIdentities
	MaxTokens     = maxTokens
)

// DigestOf returns the digest of an identity, a grant or a trust.
func DigestOf(record any) uint64 {
	switch r := record.(type) {
	case *enroll.Identity:
		return identityDigest(r)
	case *enroll.Grant:
		return grantDigest(r)
	}
	return trustDigest(record.(*enroll.Trust))
}

// Filled returns a copy of s with the given numbers of agents and of usable tokens. Its Sum is
// wrong.
func (s *State) Filled(agents, tokens int, lastNumber uint32) *State {
	n := s.next()
	n.enrolled = enrollment{lastNumber: lastNumber}
	for i := range agents {
		n.enrolled.identities = append(n.enrolled.identities, &enroll.Identity{Kind: enroll.Agent, Name: fmt.Sprintf("h%06d", i)})
	}
	for i := range tokens {
		n.enrolled.grants = append(n.enrolled.grants, &enroll.Grant{ID: fmt.Sprintf("f%06d", i), Uses: 1, Expires: math.MaxInt64})
	}
	return n
}
