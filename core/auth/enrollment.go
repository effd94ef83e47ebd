package auth

import (
	"cmp"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// enrollment holds the enrolled identities, the tokens, the host groups, the CAs and the members'
// login keys. Most changes do not raise the auth revision, because that would reject all writes in
// flight and all signed tokens. It is raised if a client loses its key, because a client may hold a
// signed token, and for host groups, because agents cache the permissions of their local programs.
type enrollment struct {
	identities []*enroll.Identity // sorted by user name; includes revoked ones
	grants     []*enroll.Grant    // sorted by ID
	groups     []*enroll.Rights   // sorted by name
	trust      *enroll.Trust      // nil until enrollment is set up
	loginKeys  []LoginKey         // newest first

	lastNumber uint32 // the highest Identity.Number so far
	lastSerial uint64 // the highest Grant.Serial so far
	sum        uint64 // sum of the digests of all records above
	// neutral is the part of sum that new identities and changed tokens have caused in this process.
	neutral uint64
}

// A Standing changes whenever an existing user's credentials or permissions may have changed. It does
// not change when a new host enrolls, so a fleet's streams need not be checked again for each one.
// Unlike a State, it holds no memory. It is not replicated.
type Standing struct {
	enabled       bool
	revision, sum uint64
}

// Standing returns the standing of the users in s.
func (s *State) Standing() Standing {
	return Standing{s.Enabled, s.Revision, s.sum + s.enrolled.sum - s.enrolled.neutral}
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
	i, found := s.enrolled.findIdentity(kind, name)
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

// Refuse returns the reason why Admits is false, or nil if it is true. The code is IdentityRevoked
// if the key was revoked or replaced. It is IdentityUnknown if s has no record of the key, in which
// case a later State may admit it.
func (s *State) Refuse(user string, key enroll.Digest) *enroll.Refusal {
	switch id := s.Identity(user); {
	case s.Admits(user, key):
		return nil
	case id != nil && id.Revoked != 0 && id.Key == key:
		return refuse(enroll.IdentityRevoked, "%s was revoked at %s: to enroll it again, %s", user, formatTime(id.Revoked), enrollAgain(id.Kind, id.Name, id))
	case id != nil && slices.Contains(id.Former, key):
		return refuse(enroll.IdentityRevoked, "this key of %s was revoked, and another key has enrolled under the name: to take the name back, %s", user, enrollAgain(id.Kind, id.Name, id))
	case id != nil && id.Ephemeral > 0 && id.Revoked == 0:
		return refuse(enroll.IdentityUnknown, "another host has taken the name %s: with its token, this host enrolls again once that one is gone; if both must run, delete this host's identity and choose another name", user)
	}
	kind, name, ok := enroll.ParseUser(user)
	if !ok || enroll.CheckName(kind, name) != nil {
		return refuse(enroll.IdentityUnknown, "%.80q is not the name of an identity: enroll with a token from 'muster ctl token create'", user)
	}
	return refuse(enroll.IdentityUnknown, "%s is not enrolled with this key; it was revoked, or the cluster was restored from an older backup: to enroll it again, %s", user, enrollAgain(kind, name, s.Identity(user)))
}

// identityOf returns the identity from which a user has its rights, or nil. If local is set, the
// user stands for that host's local programs.
func (s *State) identityOf(user string) (id *enroll.Identity, local bool) {
	l, local := enroll.ParseLocalUser(user)
	if !local {
		return s.Identity(user), false
	}
	if _, ordinary := find(s.users, user); !ordinary {
		if id = s.Identity(enroll.User(enroll.Agent, l.Node)); id != nil && admitsLocal(s.Resolve(id.Rights), l) {
			return id, true
		}
	}
	return nil, false
}

// IsLocalUser reports whether user stands for programs on a host whose group grants them anything.
func (s *State) IsLocalUser(user string) bool {
	_, local := s.identityOf(user)
	return local
}

// identityUser returns the user that stands for an identity or its local programs, or nil if the
// identity is missing or revoked. Logins and streams end when their user's password changes, so the
// user has a stand-in that changes with each enrollment. The stand-in is not a bcrypt hash, and
// matches no password.
func (s *State) identityUser(user string) *authpb.User {
	id, local := s.identityOf(user)
	if id == nil || id.Revoked != 0 {
		return nil
	}
	rights := s.Resolve(id.Rights)
	if local {
		l, _ := enroll.ParseLocalUser(user)
		rights.Roles = localRoles(rights, l)
	}
	return &authpb.User{
		Name: []byte(user), Roles: rights.Roles, Options: &authpb.UserAddOptions{NoPassword: true},
		Password: fmt.Appendf(nil, "key %s %d", id.Key, id.Enrolled),
	}
}

// MayLogIn reports whether user may hold a login token. Of the identities, only clients may.
func (s *State) MayLogIn(user string) bool {
	if id, _ := s.identityOf(user); id != nil {
		return id.Kind == enroll.Client && id.Revoked == 0
	}
	return s.User(user) != nil
}

// Grants returns the records of all tokens, sorted by ID.
func (s *State) Grants() []*enroll.Grant { return s.enrolled.grants }

// Grant returns the record of the token with the given ID, or nil.
func (s *State) Grant(id string) *enroll.Grant {
	i, found := s.enrolled.findGrant(id)
	if !found {
		return nil
	}
	return s.enrolled.grants[i]
}

func (e *enrollment) findIdentity(kind enroll.Kind, name string) (int, bool) {
	return slices.BinarySearchFunc(e.identities, name, func(id *enroll.Identity, name string) int {
		return cmp.Or(cmp.Compare(id.Kind, kind), cmp.Compare(id.Name, name))
	})
}

func (e *enrollment) findGrant(id string) (int, bool) {
	return slices.BinarySearchFunc(e.grants, id, func(g *enroll.Grant, id string) int { return cmp.Compare(g.ID, id) })
}

// The following methods modify e, but neither the slices nor the records that it shares with
// earlier states.

func (e *enrollment) putIdentity(id *enroll.Identity) {
	i, found := e.findIdentity(id.Kind, id.Name)
	before := e.sum
	e.identities = putRow(&e.sum, e.identities, i, found, id, identityDigest)
	if !found {
		e.neutral += e.sum - before
	}
}

func (e *enrollment) putGrant(g *enroll.Grant) {
	i, found := e.findGrant(g.ID)
	before := e.sum
	e.grants = putRow(&e.sum, e.grants, i, found, g, grantDigest)
	e.neutral += e.sum - before
}

// putRow returns a copy of rows that has row at index i, and updates sum.
func putRow[R any](sum *uint64, rows []*R, i int, overwrite bool, row *R, digest func(*R) uint64) []*R {
	rest := rows[i:]
	if overwrite {
		*sum -= digest(rows[i])
		rest = rest[1:]
	}
	*sum += digest(row)
	return slices.Concat(rows[:i], []*R{row}, rest)
}

// editRows returns a copy of rows in which each row is replaced by the result of edit, or omitted
// if that is nil. It updates sum.
func editRows[R any](sum *uint64, rows []*R, digest func(*R) uint64, edit func(*R) *R) []*R {
	edited := make([]*R, 0, len(rows))
	for _, old := range rows {
		row := edit(old)
		if row != old {
			*sum -= digest(old)
		}
		if row == nil {
			continue
		}
		if row != old {
			*sum += digest(row)
		}
		edited = append(edited, row)
	}
	return edited
}

// removeRole removes a role from all identities, tokens and groups.
func (e *enrollment) removeRole(role string) {
	without := func(roles []string) []string {
		return slices.DeleteFunc(slices.Clone(roles), func(r string) bool { return r == role })
	}
	e.identities = editRows(&e.sum, e.identities, identityDigest, func(old *enroll.Identity) *enroll.Identity {
		if !slices.Contains(old.Roles, role) {
			return old
		}
		id := *old
		id.Roles = without(old.Roles)
		return &id
	})
	e.grants = editRows(&e.sum, e.grants, grantDigest, func(old *enroll.Grant) *enroll.Grant {
		if !slices.Contains(old.Roles, role) {
			return old
		}
		g := *old
		g.Roles = without(old.Roles)
		return &g
	})
	e.groups = editRows(&e.sum, e.groups, groupDigest, func(old *enroll.Rights) *enroll.Rights {
		g := *old
		g.Roles, g.LocalRoles = without(old.Roles), without(old.LocalRoles)
		return &g
	})
}
