package auth

import (
	"sync"
	"sync/atomic"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// An accessCache holds the permissions that were computed at one revision. All states of that
// revision share it, so that an enrollment does not discard the permissions of other callers. It is
// reached only through a State, so it cannot be stale after a snapshot is installed.
type accessCache struct {
	entries sync.Map // from user name to cachedAccess
	agents  atomic.Pointer[numberIndex]
}

type cachedAccess struct {
	access *Access
	// identity is the record that access was computed from, or nil for a user. The entry applies only
	// to states that hold this record, because an identity can change within a revision.
	identity *enroll.Identity
}

func (s *State) cachedAccess(user string) (*Access, bool) {
	v, _ := s.access.entries.Load(user)
	entry, ok := v.(cachedAccess)
	id, _ := s.identityOf(user)
	return entry.access, ok && entry.identity == id
}

// uncache frees the memory of the entries that were computed from id.
func (s *State) uncache(id *enroll.Identity) {
	s.access.entries.Delete(id.User())
	s.access.entries.Delete(enroll.LocalUser(id.Name))
}

func (s *State) cacheAccess(user string, a *Access) {
	id, _ := s.identityOf(user)
	s.access.entries.Store(user, cachedAccess{a, id})
}
