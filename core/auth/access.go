package auth

import (
	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/interval"
)

// Access is what one user may do. The zero Access may do nothing.
type Access struct {
	all         bool
	read, write interval.Set
}

// everything is what anybody may do while users are off, and root always.
var everything = &Access{all: true}

// Access says what a user may do who was checked at a revision. It refuses nobody
// ("") and whoever was checked before the last change.
func (s *State) Access(user string, revision uint64) (*Access, error) {
	if !s.Enabled {
		return everything, nil
	}
	if user == "" {
		return nil, ErrUserEmpty
	}
	if revision < s.Revision {
		return nil, ErrOldRevision
	}
	if a, ok := s.access.Load(user); ok {
		return a.(*Access), nil
	}
	u := s.User(user)
	if u == nil {
		return nil, ErrPermissionDenied
	}
	a := s.accessOf(u)
	s.access.Store(user, a)
	return a, nil
}

func (s *State) accessOf(u *authpb.User) *Access {
	if isRoot(u) {
		return everything
	}
	var granted []*authpb.Permission
	for _, name := range u.Roles {
		if r := s.Role(name); r != nil {
			granted = append(granted, r.KeyPermission...)
		}
	}
	return Granted(granted...)
}

// Admin refuses who isn't root. That holds by the present roles whatever revision
// the user was checked at, as in etcd: otherwise of two changes made at once one
// would be refused.
func (s *State) Admin(user string) error {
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
	case !isRoot(u):
		return ErrPermissionDenied
	}
	return nil
}

// Granted is what permissions open together: a range may be covered by several.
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

// Reads is the access of who may read the keys that begin so, and do nothing else.
func Reads(prefix string) *Access {
	return &Access{read: interval.Union(interval.Prefix([]byte(prefix)))}
}

// All reports that there is nothing the user may not do.
func (a *Access) All() bool { return a.all }

// Read refuses a range, given as in a request, that isn't open to reading whole.
func (a *Access) Read(key, end []byte) error { return a.check(a.read, key, end) }

// ReadRange is Read for a range in another form.
func (a *Access) ReadRange(r interval.Range) error {
	if a.all || a.read.Covers(r) {
		return nil
	}
	return ErrPermissionDenied
}

// Write refuses a range that isn't open to writing whole.
func (a *Access) Write(key, end []byte) error { return a.check(a.write, key, end) }

func (a *Access) check(open interval.Set, key, end []byte) error {
	if a.all || len(end) == 0 && open.Contains(key) || len(end) > 0 && open.Covers(interval.Of(key, end)) {
		return nil
	}
	return ErrPermissionDenied
}
