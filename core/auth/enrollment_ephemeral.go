package auth

import "github.com/musterhq/muster/internal/identity/enroll"

// The name of an ephemeral host is free only while the host holds no lease, so another machine never
// displaces a host that runs. core/machine maintains that rule, because it has the leases. It frees
// the name when the host revokes its last lease, and claims it when the host is granted one. The
// leader proposes Free for a host whose leases have expired. The lease of a host's maintenance does
// not count, because it outlasts the host.

// A HostKey names a host for as long as no other key has taken its name.
type HostKey struct {
	User string        `json:"user"`
	Key  enroll.Digest `json:"key"`
}

// isFree reports whether any token may take the name of id.
func isFree(id *enroll.Identity) bool { return id.Freed != 0 && id.Revoked == 0 }

// WithFreed returns the state in which the name of user has been free since the given time, or is
// taken if that is 0. It returns s itself unless user is an ephemeral host for which that is a
// change.
func (s *State) WithFreed(user string, since int64) *State {
	old := s.Identity(user)
	if old == nil || old.Ephemeral == 0 || old.Revoked != 0 || (old.Freed == 0) == (since == 0) {
		return s
	}
	n, id := s.amend(), *old
	id.Freed = since
	n.enrolled.putIdentity(&id)
	return n
}

func (s *State) free(h *HostKey, now int64) *State {
	if !s.Admits(h.User, h.Key) {
		return s
	}
	return s.WithFreed(h.User, now)
}

func (s *State) forget(h *HostKey) *State {
	old := s.Identity(h.User)
	if old == nil || old.Key != h.Key || !isFree(old) {
		return s
	}
	n := s.without(old)
	n.enrolled.dropIdentities(func(id *enroll.Identity) bool { return id == old })
	return n
}
