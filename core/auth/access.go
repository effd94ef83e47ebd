package auth

import (
	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
)

// Access holds one user's permissions. The zero Access allows nothing.
type Access struct {
	all         bool
	read, write interval.Set
	host        *keyspace.Host // nil unless the user is an enrolled agent or its local programs
	// These are the results of WithImplied, if they differ. Their field granted points back.
	implied, impliedWithFlags, granted *Access
}

// fullAccess is the access of root, and of all callers while authentication is disabled.
var fullAccess = &Access{all: true}

// Access returns the permissions of a user who was authenticated at the given auth revision. It
// rejects an empty user name, and a revision older than the last change to users or roles.
func (s *State) Access(user string, revision uint64) (*Access, error) {
	if !s.Enabled {
		return fullAccess, nil
	}
	if user == "" {
		return nil, ErrUserEmpty
	}
	if revision < s.Revision {
		return nil, ErrOldRevision
	}
	if a, ok := s.cachedAccess(user); ok {
		return a, nil
	}
	u := s.User(user)
	if u == nil {
		return nil, ErrPermissionDenied
	}
	a := s.accessOf(u)
	s.cacheAccess(user, a)
	return a, nil
}

func (s *State) accessOf(u *authpb.User) *Access {
	if s.isAdmin(u) {
		return fullAccess
	}
	var granted []*authpb.Permission
	for _, name := range u.Roles {
		if r := s.Role(name); r != nil {
			granted = append(granted, r.KeyPermission...)
		}
	}
	switch id, local := s.identityOf(string(u.Name)); {
	case local:
		return s.confineLocal(id, string(u.Name), granted).imply(string(u.Name))
	case id != nil && id.Kind == enroll.Member:
		return &Access{}
	case id != nil && id.Kind == enroll.Agent:
		return s.confine(id, Granted(granted...))
	}
	return Granted(granted...).imply(string(u.Name))
}

// liveIdentity returns the identity that u stands for, or nil for an ordinary user.
func (s *State) liveIdentity(u *authpb.User) *enroll.Identity {
	if id, _ := s.identityOf(string(u.Name)); id != nil && id.Revoked == 0 {
		return id
	}
	return nil
}

// isAdmin reports whether u has the root role. Among identities, that role counts only for clients.
func (s *State) isAdmin(u *authpb.User) bool {
	if !isRoot(u) {
		return false
	}
	id := s.liveIdentity(u)
	return id == nil || id.Kind == enroll.Client
}

// CheckAdmin returns an error unless the user has the root role. As in etcd, it uses the current
// roles and ignores the revision at which the user was authenticated. Otherwise, if a user made two
// auth changes concurrently, the first change would cause the second to be rejected.
func (s *State) CheckAdmin(user string) error {
	if !s.Enabled {
		return nil
	}
	if user == "" {
		return ErrUserEmpty
	}
	u := s.User(user)
	switch {
	case u == nil:
		return ErrUserNotFound
	case !s.isAdmin(u):
		return ErrPermissionDenied
	}
	return nil
}

// Granted returns an Access with the union of the permissions. A range is allowed if the
// permissions together cover it, even if no single one does.
func Granted(permissions ...*authpb.Permission) *Access {
	var read, write []interval.Range
	for _, p := range permissions {
		r := interval.Of(p.Key, p.RangeEnd)
		if p.PermType != authpb.Permission_WRITE {
			read = append(read, r)
		}
		if p.PermType != authpb.Permission_READ {
			write = append(write, r)
		}
	}
	return &Access{read: interval.Union(read...), write: interval.Union(write...)}
}

// Reads returns an Access that only allows reading keys with the given prefix.
func Reads(prefix string) *Access {
	return &Access{read: interval.Union(interval.Prefix([]byte(prefix)))}
}

// All reports whether the user has unrestricted access.
func (a *Access) All() bool { return a.all }

// Read returns ErrPermissionDenied unless the user may read the whole range. The arguments key and
// end have the same meaning as in an etcd request.
func (a *Access) Read(key, end []byte) error { return a.check(a.read, key, end) }

// ReadRange is like Read, but takes an interval.Range.
func (a *Access) ReadRange(r interval.Range) error {
	if a.all || a.read.Covers(r) {
		return nil
	}
	return ErrPermissionDenied
}

// Write returns ErrPermissionDenied unless the user may write the whole range.
func (a *Access) Write(key, end []byte) error { return a.check(a.write, key, end) }

func (a *Access) check(allowed interval.Set, key, end []byte) error {
	if a.all || len(end) == 0 && allowed.Contains(key) || len(end) > 0 && allowed.Covers(interval.Of(key, end)) {
		return nil
	}
	return ErrPermissionDenied
}
