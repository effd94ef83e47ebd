package spec

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
)

// This file specifies feature level 5: identities' roles, declared roles, and suspended tokens.

// ChangeRole grants an identity a role, or withdraws it, and reports whether that is accepted.
func (e *Enrollment) ChangeRole(a Accounts, user, role string, grant bool, now int64) bool {
	id := e.live(user)
	if id == nil || id.Group != "" {
		return false
	}
	if grant {
		roles := edited(id.Roles, []string{role}, nil)
		valid := validLists(a, id.Kind, roles, nil)
		if valid {
			id.Roles = roles
		}
		return valid
	}

	others := slices.Concat(slices.Collect(maps.Keys(e.identities)), a.WithPassword)
	hasOtherAdmin := slices.ContainsFunc(without(others, user), func(other string) bool { return e.isRoot(a, other) })
	if !slices.Contains(id.Roles, role) || role == "root" && !hasOtherAdmin {
		return false
	}
	id.Roles = without(id.Roles, role)
	if role == "root" {
		id.Demoted = now
	}
	return true
}

// A Permission is the type and the range of a role's permission.
type Permission struct {
	Type     int32
	Key, End []byte
}

type declaredRole struct {
	Name        string
	Permissions []Permission
}

// SamePermissions reports whether a and b are equal as sets. After a role is set, that holds for the
// permissions that were asked for and those that it has.
func SamePermissions(a, b []Permission) bool {
	set := func(list []Permission) (texts []string) {
		for _, p := range list {
			texts = append(texts, fmt.Sprint(p))
		}
		return sortedSet(texts)
	}
	return slices.Equal(set(a), set(b))
}

func setRole(a Accounts, r *declaredRole) Outcome {
	isInvalid := func(p Permission) bool {
		key, end := string(p.Key), string(p.End)
		return p.Type < 0 || p.Type > 2 || key == "" || end != "" && end != "\x00" && end <= key
	}
	if r.Name == "" || r.Name == "root" || slices.ContainsFunc(r.Permissions, isInvalid) {
		return Outcome{Refusal: "malformed"}
	}
	same := slices.Contains(a.Roles, r.Name) && SamePermissions(a.Permissions[r.Name], r.Permissions)
	return Outcome{RaisesRevision: !same}
}

func (t *token) isShared() bool { return t.Kind == "agent" && t.Name == "" && t.Uses > 1 }

// RestoreAndSuspend is Restore from feature level 5.
func (e *Enrollment) RestoreAndSuspend() {
	maps.DeleteFunc(e.tokens, func(_ string, t *token) bool { return t.hasUses() && !t.isShared() })
	for _, t := range e.tokens {
		t.Suspended = t.Suspended || t.hasUses()
	}
}

func (e *Enrollment) reinstate(id string, ttl, now int64) (refusal string) {
	t := e.tokens[id]
	switch {
	case t == nil:
		return "token-unknown"
	case t.Revoked != 0:
		return "token-revoked"
	case t.Used == t.Uses:
		return "token-spent"
	case !t.isShared(), ttl < 0, ttl > 365*oneDay, t.Group != "" && e.groups[t.Group] == nil:
		return "malformed"
	}
	if keepsExpiry := t.Suspended && now < t.Expires && ttl == 0; !keepsExpiry {
		t.Expires = now + cmp.Or(ttl, t.Expires-cmp.Or(t.Extended, t.Created))
		t.Extended = now
	}
	t.Suspended = false
	return ""
}

// NewAccounts describes the given users and roles.
func NewAccounts(enabled bool, users []*authpb.User, roles []*authpb.Role) Accounts {
	a := Accounts{Enabled: enabled, Users: map[string][]string{}, Permissions: map[string][]Permission{}}
	for _, u := range users {
		a.Users[string(u.Name)] = u.Roles
		if len(u.Password) > 0 {
			a.WithPassword = append(a.WithPassword, string(u.Name))
		}
	}
	for _, r := range roles {
		name := string(r.Name)
		a.Roles = append(a.Roles, name)
		for _, p := range r.KeyPermission {
			a.Permissions[name] = append(a.Permissions[name], Permission{int32(p.PermType), p.Key, p.RangeEnd})
		}
	}
	return a
}
