package auth

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// Limits that the member which receives a request enforces.
const (
	MaxUsers       = 100_000 // also the limit on roles
	MaxPermissions = 10_000  // per role
	MaxNameBytes   = 4 << 10
)

// ApplyWithIdentities is Apply from feature level 5. It also grants and withdraws the roles of identities,
// and leaves a cluster an administrator.
func (s *State) ApplyWithIdentities(r *pb.InternalRaftRequest, now int64) (next *State, err error) {
	grant, revoke := r.AuthUserGrantRole, r.AuthUserRevokeRole
	id := s.Identity(cmp.Or(grant.GetUser(), revoke.GetName()))
	if id == nil || id.Group != "" {
		next, err = s.Apply(r)
	} else {
		next, err = s.editRoles(*id, cmp.Or(grant.GetRole(), revoke.GetRole()), grant != nil, now)
	}

	// Without an admin profile, the administrators may have manually issued certificates.
	knowsAdmins := id != nil || s.Identity(enroll.User(enroll.Client, enroll.AdminName)) != nil
	if err == nil && revoke.GetRole() == Root && knowsAdmins && s.hasAdmin() && !next.hasAdmin() {
		return nil, fmt.Errorf("%w: %s is the last administrator: grant the root role to another first",
			ErrRoleRefused, revoke.GetName())
	}
	return next, err
}

func (s *State) editRoles(id enroll.Identity, role string, grant bool, now int64) (_ *State, err error) {
	switch has := slices.Contains(id.Roles, role); {
	case id.Revoked != 0:
		return nil, fmt.Errorf("%w: %s is revoked: to enroll it again, %s",
			ErrRoleRefused, id.User(), enrollAgain(id.Kind, id.Name, &id))
	case grant && has:
		return s, nil
	case grant && role != Root && s.Role(role) == nil:
		return nil, ErrRoleNotFound
	case grant:
		id.Roles = append(slices.Clip(id.Roles), role)
	case !has:
		return nil, ErrRoleNotGranted
	default:
		id.Roles = slices.DeleteFunc(slices.Clone(id.Roles), func(r string) bool { return r == role })
		if role == Root {
			id.Demoted = now
		}
	}
	if id.Rights, err = s.checkLists(id.Kind, id.Rights); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRoleRefused, err)
	}

	n := s.next()
	n.enrolled.putIdentity(&id)
	return s.withSameCredentials(n, nil)
}

// hasAdmin reports whether an identity, or a user with a password, has the root role.
func (s *State) hasAdmin() bool {
	return slices.ContainsFunc(s.Identities(), (*enroll.Identity).IsAdmin) ||
		slices.ContainsFunc(s.users, func(u *authpb.User) bool { return isRoot(u) && len(u.Password) > 0 })
}

// setRole creates a role, or replaces its permissions.
func (s *State) setRole(want *enroll.Role) (*State, error) {
	if want.Name == "" || want.Name == Root {
		return nil, refuse(enroll.Malformed, "a role needs a name other than root, which has all permissions")
	}
	role := &authpb.Role{Name: []byte(want.Name)}
	for _, p := range want.Permissions {
		if p.Type < 0 || p.Type > int32(authpb.Permission_READWRITE) || !validRange(p.Key, p.End) {
			return nil, refuse(enroll.Malformed, "the permission for %.80q has an unknown type or no key", p.Key)
		}
		role.KeyPermission = append(role.KeyPermission,
			&authpb.Permission{PermType: authpb.Permission_Type(p.Type), Key: p.Key, RangeEnd: p.End})
	}
	role.KeyPermission = sortedPermissions(role)

	if old := s.Role(want.Name); old != nil {
		if slices.CompareFunc(sortedPermissions(old), role.KeyPermission, comparePermissions) == 0 {
			return s, nil
		}
	}
	return s.withRole(role, false), nil
}

// sortedPermissions returns the distinct permissions of a role.
func sortedPermissions(r *authpb.Role) []*authpb.Permission {
	sorted := slices.SortedFunc(slices.Values(r.KeyPermission), comparePermissions)
	return slices.CompactFunc(sorted, func(a, b *authpb.Permission) bool { return comparePermissions(a, b) == 0 })
}

func comparePermissions(a, b *authpb.Permission) int {
	return cmp.Or(bytes.Compare(a.Key, b.Key), bytes.Compare(a.RangeEnd, b.RangeEnd),
		cmp.Compare(a.PermType, b.PermType))
}

// Holders returns all that have the given role, or any role if that is empty. It includes the tokens that
// are usable at the time now, or suspended. Hosts come last, because there may be thousands.
func (s *State) Holders(role string, now int64) []enroll.Holder {
	holders := []enroll.Holder{}
	add := func(kind, name string, r enroll.Rights) {
		r = s.Resolve(r)
		h := enroll.Holder{Kind: kind, Name: name, Group: r.Group}
		h.Roles, h.LocalRoles = selectRole(r.Roles, role), selectRole(r.LocalRoles, role)
		if role != "" {
			for _, u := range r.UnixUsers {
				if slices.Contains(u.Roles, role) {
					h.UnixUsers = append(h.UnixUsers, enroll.UnixUser{Name: u.Name, Roles: []string{role}})
				}
			}
		} else if kind == "group" {
			h.UnixUsers = r.UnixUsers // hosts would repeat them thousands of times
		}
		if len(h.Roles)+len(h.LocalRoles)+len(h.UnixUsers) > 0 {
			holders = append(holders, h)
		}
	}
	addIdentities := func(hosts bool) {
		for _, id := range s.Identities() {
			if id.Revoked == 0 && (id.Kind == enroll.Agent) == hosts {
				add("identity", id.User(), id.Rights)
			}
		}
	}

	for _, u := range s.users {
		add("user", string(u.Name), enroll.Rights{Roles: u.Roles})
	}
	addIdentities(false)
	for _, g := range s.Groups() {
		add("group", g.Group, enroll.Rights{Roles: g.Roles, LocalRoles: g.LocalRoles, UnixUsers: g.UnixUsers})
	}
	for _, g := range s.Grants() {
		if hasUses(g) && now < g.Expires {
			add("token", g.ID, g.Rights)
		}
	}
	addIdentities(true)
	return holders
}

func selectRole(roles []string, role string) []string {
	switch {
	case role == "":
		return roles
	case slices.Contains(roles, role):
		return []string{role}
	}
	return nil
}
