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
	// place is where the identity was listed, or -1 if user is not the identity's own name. Looking
	// there spares each renewal a search through thousands of records.
	place int
}

func (s *State) cachedAccess(user string) (*Access, bool) {
	v, _ := s.access.entries.Load(user)
	entry, ok := v.(cachedAccess)
	if listed := s.enrolled.identities; ok && uint(entry.place) < uint(len(listed)) && listed[entry.place] == entry.identity {
		return entry.access, true
	}
	id, _ := s.identityOf(user)
	if ok = ok && entry.identity == id; ok && entry.place >= 0 {
		s.cacheAccess(user, entry.access) // the identity has moved
	}
	return entry.access, ok
}

// uncache frees the memory of the entries that were computed from id.
func (s *State) uncache(id *enroll.Identity) {
	s.access.entries.Delete(id.User())
	s.access.entries.Delete(enroll.LocalUser(id.Name))
	for _, u := range s.Resolve(id.Rights).UnixUsers {
		s.access.entries.Delete(enroll.Local{Node: id.Name, UnixUser: u.Name}.User())
		s.access.entries.Delete(enroll.Local{Node: id.Name, UnixUser: u.Name, Shared: true}.User())
	}
}

func (s *State) cacheAccess(user string, a *Access) {
	id, local := s.identityOf(user)
	place := -1
	if id != nil && !local {
		place, _ = s.enrolled.findIdentity(id.Kind, id.Name)
	}
	s.access.entries.Store(user, cachedAccess{a, id, place})
}
